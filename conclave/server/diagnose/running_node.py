"""A check of `conclave operator diagnose`: the conditions of the node that runs with this configuration.

A *condition* is a fault or a warning that a node reports about itself in `sys/health`. The first of the node's own listeners
that responds gives the result.
"""

from collections.abc import Iterator
from typing import Final

import msgspec
from msgspec import Struct

from conclave.api.listener import ListenerSettings
from conclave.client.connection import HttpRequest, Transport, base_url
from conclave.client.errors import NoResponse
from conclave.client.settings import Settings
from conclave.config.addresses import join, split
from conclave.config.schema import ServerConfig
from conclave.formats.client_tls import Tls, tls_context
from conclave.server.diagnose.results import Result, Status
from conclave.server.sockets import listener_settings

RESPONSE_SECONDS_MAX: Final = 3.0
RESPONSE_BYTES_MAX: Final = 64 * 1024
_LOOPBACK: Final = {"": "127.0.0.1", "0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104  (replaced, not bound)


class _Condition(Struct):
    name: str
    severity: str
    message: str


class _Health(Struct):
    sealed: bool
    conditions: tuple[_Condition, ...] = ()


def conditions(config: ServerConfig, name: str) -> Iterator[Result]:
    """Yield a result for each condition of the running node, or one result if there are none. `name` is the check's."""
    reason = "there is no listener"
    for listener in listener_settings(config):
        try:
            health = _health_at(_address(listener))
        except (NoResponse, msgspec.DecodeError) as error:
            reason = str(error)
            continue
        for each in health.conditions:
            yield Result(
                name, Status.WARN if each.severity == "warning" else Status.FAIL, f"{each.name}: {each.message}"
            )
        if not health.conditions:
            yield Result(name, Status.OK, f"the node is {'sealed' if health.sealed else 'unsealed'}, and reports none")
        return
    yield Result(name, Status.SKIPPED, f"no node responds: {reason}")


def _address(listener: ListenerSettings) -> str:
    if listener.unix is not None:
        return f"unix://{listener.unix.path}"
    host, port = split(listener.address)
    return f"{'http' if listener.tls is None else 'https'}://{join(_LOOPBACK.get(host, host), port)}"


def _health_at(address: str) -> _Health:
    # The request has no token, and must also work with a wrong clock or an expired certificate.
    context = tls_context(Tls(checks_chain=False))
    transport = Transport(Settings(address, timeout_seconds=RESPONSE_SECONDS_MAX), lambda: context)
    with transport.send(HttpRequest("GET", f"{base_url(address)}/v1/sys/health", {}, None)) as response:
        return msgspec.json.decode(response.read(RESPONSE_BYTES_MAX), type=_Health)
