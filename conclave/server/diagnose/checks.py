"""The checks of `operator diagnose`, in order, and its exit code.

The command examines a server's configuration and machine. Its report is a tree of `Result`s, with a group for each title in
`_CHECKS`. To add a check, add its function there. Source of names and codes: Vault's command, measured.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import msgspec

from conclave.config.display import sanitized
from conclave.config.reader import ConfigError, load
from conclave.config.schema import ServerConfig
from conclave.plugins import PluginError, add, find
from conclave.server.diagnose import listeners, machine, plugins, running_node, seals, storage
from conclave.server.diagnose.results import Result, Status, group
from conclave.server.options import StartFailed
from conclave.server.sockets import node_addresses

TITLE: Final = "Conclave Diagnose"
CONFIGURATION: Final = "Parse Configuration"
EXIT_CODES: Final = {Status.SKIPPED: 0, Status.OK: 0, Status.FAIL: 1, Status.WARN: 2}
EXIT_INCOMPLETE: Final = 4
"""The configuration or the storage cannot be opened, so other checks were impossible."""

type Check = Callable[[ServerConfig, str], Iterator[Result]]
"""Gets the configuration and its own name, and yields one result for each item that it has checked."""

_CHECKS: Final[Mapping[str, Mapping[str, Check]]] = {
    "Check Operating System": {
        "Check Open File Limits": machine.open_files,
        "Check Disk Usage": machine.disk_usage,
        "Check Output Files": machine.output_files,
    },
    "Check Storage": {
        storage.BACKEND: storage.backend,
        "Check Raft Folder Permissions": storage.permissions,
        "Check For Raft Quorum": storage.quorum,
        "Check Retry Join": storage.retry_join,
    },
    "Start Listeners": {
        "Check Cluster Address": listeners.own_addresses,
        "Check Listener TLS": listeners.tls,
        "Create Listeners": listeners.sockets,
    },
    "Check Running Node": {"Check Conditions": running_node.conditions},
    "Check Plugins": {"Import Plugins": plugins.imports},
    "Check Seal": {"Check Autounseal Encryption": seals.encryption, "Check Initialize Blocks": seals.initialization},
}
_SHORT_NAMES: Final = {
    "listener": "Start Listeners",
    "listeners": "Start Listeners",
    "storage": "Check Storage",
    "health": "Check Running Node",
    "autounseal": "Check Seal",
}
"""Further names by which an operator can skip a group."""
_NAMES: Final = {name.lower(): name for title, checks in _CHECKS.items() for name in (title, *checks)} | _SHORT_NAMES


def check_named(text: str) -> str | None:
    """Return the name of the check or group that an operator means; None if there is none."""
    return _NAMES.get(text.lower())


def diagnose(paths: Sequence[Path], environment: Mapping[str, str], skipped: Sequence[str] = ()) -> Result:
    """Run all checks but the `skipped` ones, whose names come from `check_named`."""
    try:
        loaded = load(paths, environment)
        add(find(loaded.config.plugins))  # registers the configured plugins in this process
    except (ConfigError, PluginError) as error:
        return group(TITLE, [Result(CONFIGURATION, Status.FAIL, str(error))])
    warnings = [Result("Check Keys", Status.WARN, text) for text in loaded.warnings]
    results = [group(CONFIGURATION, warnings) if warnings else Result(CONFIGURATION, Status.OK)]
    for title, checks in _CHECKS.items():
        # This generator is lazy, so the checks of a skipped group do not run.
        found = (result for name, check in checks.items() for result in _results(loaded.config, skipped, name, check))
        results.append(_skipped(title) if title in skipped else group(title, found))
    return group(TITLE, results)


def effective_configuration(paths: Sequence[Path], environment: Mapping[str, str]) -> str:
    """Return the configuration with its defaults and without secrets, as JSON; or why there is none."""
    try:
        config = load(paths, environment).config
        return msgspec.json.format(msgspec.json.encode(sanitized(config, node_addresses(config)))).decode()
    except (ConfigError, StartFailed) as error:
        return str(error)


def exit_code(report: Result) -> int:
    """Return the exit code for the result of `diagnose`."""
    failed = {result.name for result in report.walk() if result.status is Status.FAIL}
    return EXIT_INCOMPLETE if failed & {CONFIGURATION, storage.BACKEND} else EXIT_CODES[report.status]


def _results(config: ServerConfig, skipped: Sequence[str], name: str, check: Check) -> Iterator[Result]:
    if name in skipped:
        yield _skipped(name)
        return
    try:
        yield from check(config, name)
    except (OSError, ValueError) as error:  # the other checks still run
        yield Result(name, Status.FAIL, str(error))


def _skipped(name: str) -> Result:
    return Result(name, Status.SKIPPED, "skipped as requested")
