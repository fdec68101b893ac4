"""Starts the traces of a node. Their code and OpenTelemetry are imported only if it has a `traces` block."""

import importlib
import logging
import os
from collections.abc import Awaitable, Callable

from conclave.config.schema import Traces
from conclave.config.trace_rules import invalid_numbers
from conclave.core.node.vault import Vault
from conclave.extras import install_advice
from conclave.server.options import StartFailed
lazy from conclave.core.node.tracing import Tracing

log = logging.getLogger(__name__)


def load() -> None:
    """Import the libraries. If that happens before the workers are forked, they share the libraries' memory.

    Raises:
        StartFailed: the package's extra `traces`, which has OpenTelemetry, is not installed.
    """
    # OpenTelemetry reads some environment variables itself, and would fail on an invalid number. So those are removed.
    for name in invalid_numbers(os.environ):
        log.warning("ignoring a variable that is not a positive integer", extra={"variable": name})
        del os.environ[name]
    try:
        importlib.import_module("conclave.core.node.tracing")
    except ImportError as error:
        raise StartFailed(f"traces need OpenTelemetry ({error}); {install_advice('traces')}") from error


def start(settings: Traces, node_id: str, vault: Vault) -> Callable[[], Awaitable[None]]:
    """Trace the requests of a node; return the function that stops the export.

    Raises:
        StartFailed: the extra is missing, or a TLS file or a variable cannot be used.
    """
    load()

    try:
        tracing = Tracing(settings, node_id)
    except ValueError as error:
        raise StartFailed(f"traces: {error}") from error
    vault.trace_with(tracing)
    return tracing.stop
