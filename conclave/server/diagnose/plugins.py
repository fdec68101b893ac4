"""A check of `operator diagnose`: the packages in the configuration's `plugins` are installed, and their plugins import."""

import logging
from collections.abc import Iterator

from conclave import plugins
from conclave.config.schema import ServerConfig
from conclave.sdk.registry import Registry
from conclave.server.diagnose.results import Result, Status


def imports(config: ServerConfig, name: str) -> Iterator[Result]:
    """Import each plugin now; a node would do that only when it needs the plugin. `name` is this check's title."""
    if not config.plugins:
        yield Result(name, Status.SKIPPED, "the configuration names no plugins")
    # The registry logs each failed import, and without any handler, Python prints that line. The results have the reasons.
    logging.getLogger(Registry.__module__).addHandler(logging.NullHandler())
    for entry_point in plugins.find(config.plugins):  # `find` raises `PluginError` if a package is not installed.
        if problem := plugins.problem_of(entry_point):
            yield Result(name, Status.FAIL, problem)
        else:
            yield Result(name, Status.OK, f"{entry_point} can be imported")
