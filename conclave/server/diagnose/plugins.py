"""Checks that the packages of the key `plugins` are installed, and that each of their plugins can be imported."""

import logging
from collections.abc import Iterator

from conclave import plugins
from conclave.config.schema import ServerConfig
from conclave.sdk.registry import Registry
from conclave.server.diagnose.results import Result, Status


def imports(config: ServerConfig, name: str) -> Iterator[Result]:
    """Import each plugin, which a node does only when it needs one."""
    if not config.plugins:
        yield Result(name, Status.SKIPPED, "the configuration names no plugins")
    logging.getLogger(Registry.__module__).addHandler(logging.NullHandler())  # The report has the reasons.
    for point in plugins.find(config.plugins):
        problem = plugins.problem_of(point)
        yield Result(name, Status.FAIL, problem) if problem else Result(name, Status.OK, f"{point} can be imported")
