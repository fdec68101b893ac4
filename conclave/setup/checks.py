"""The checks of the machine during `conclave setup`, mostly those of `operator diagnose`.

They return warnings, and raise `CommandError` for failures. `Progress` is what setup remembers of its earlier runs.

A machine is *customized* if the service has settings of the operator's, such as a systemd drop-in. The real server may then
get variables or rights that these checks lack, so a failure here does not prove that the server will fail.
"""

import json
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from conclave.client.errors import CommandError
from conclave.config.reader import FILE_SUFFIXES, ConfigError, load
from conclave.server.diagnose.listeners import sockets
from conclave.server.diagnose.results import Status
from conclave.setup import data
from conclave.setup.files import configuration, writable
from conclave.setup.machine import Machine
from conclave.setup.progress import Progress


def require_no_other_node(machine: Machine, progress: Progress) -> None:
    """Check that the directories have nothing of a node that somebody else has set up."""
    if progress.written:  # An earlier run of setup has written files here, so the node is setup's own.
        return
    for found in (*data.entries(machine), *machine.tls.glob("*")):
        raise CommandError(f"{found.parent} is not empty, and setup did not create its content. Nothing is changed.")
    # The generator raises if somebody else's configuration file is in the way.
    list(writable([configuration(machine, progress)], progress))


def before_changes(machine: Machine, progress: Progress, *, are_ports_own: bool) -> None:
    """Check that the operator's other files only add to the configuration, and that the node can listen.

    Args:
        are_ports_own: whether the server of an earlier run may be listening. The ports are then not checked.
    """
    own = (machine.config_file, machine.seal_file)
    others = sorted(each for each in machine.config.glob("[!.#]*") if each.suffix in FILE_SUFFIXES and each not in own)
    with tempfile.NamedTemporaryFile(buffering=0) as file:
        file.write(configuration(machine, progress).content)
        try:
            config = load([Path(file.name)], {}).config
            if machine.is_customized():  # The other files may need variables that only the real server gets.
                merged = config
            else:
                merged = load([Path(file.name), *others], machine.environment).config
        except ConfigError as error:
            raise CommandError(str(error)) from error
    if merged.storage != config.storage:
        raise CommandError(f"A file in {machine.config} configures another storage. Nothing is changed.")
    if are_ports_own:
        return
    for result in sockets(config, name=""):
        if result.status is Status.FAIL:
            raise CommandError(f"{result.message}\nThe address must be this machine's, and both ports must be free.")


def before_start(machine: Machine, progress: Progress) -> Iterator[str]:
    """Check the written files, the disks and the seal, as the server's user."""
    skipped = "health,Check Open File Limits,Check Retry Join"
    done = machine.run_as_server(
        "operator", "diagnose", "-format=json", f"-config={machine.config}", f"-skip={skipped}"
    )
    if not done.stdout:
        raise CommandError(f"The server's user cannot run Conclave: {done.stderr.strip()}")
    for result in _leaves(json.loads(done.stdout)):
        text = f"{result.get('message')}. {result['Advice']}".strip()
        if result["status"] == "fail" and not machine.is_customized():
            raise CommandError(f"The server cannot start: {text}\nCorrect this, and repeat the command.")
        # With `tls_managed`, this check warns until the node is unsealed.
        is_expected = progress.is_tls_managed and result["name"] == "Check Listener TLS"
        if result["status"] == "fail" or (result["status"] == "warn" and not is_expected):
            yield text


def _leaves(result: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """Yield the single checks in the tree that `operator diagnose` prints, without the groups above them."""
    if "children" not in result:
        yield result
    for child in result.get("children", ()):
        yield from _leaves(child)
