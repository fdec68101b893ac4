"""The steps of `setup` that all nodes share: write the files, start the server, unseal it, and give it a name.

The name is that of a *named server* (`conclave servers`), by which the operator's later commands reach the node. `Machine`
has the node's directories and its service. `Progress` is what `setup` remembers between runs; see `procedure.py`.
"""

import os
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Final

from conclave.cli.command import Call
from conclave.cli.settings import DECISIVE_VARIABLES, set_variables
from conclave.cli.share_prompts import prompt_shares
from conclave.client.api import Client
from conclave.client.errors import CommandError, ServerError
from conclave.client.named_servers import SERVER_VARIABLE, NamedServers, is_present
from conclave.client.settings import Settings
from conclave.client.stored_token import TokenStore
from conclave.formats.files import exists
from conclave.formats.text import TextError
from conclave.migration.errors import Unreadable
from conclave.migration.shares import read_shares
from conclave.setup import checks, data, files
from conclave.setup.machine import PAUSE_SECONDS, Machine
from conclave.setup.progress import Progress, Stage

WAIT_SECONDS_MAX: Final = 120
"""The time limit of one call of `Node.wait`."""
ABSENCES_MAX: Final = 10
"""`Node.wait` tolerates this many polls in a row that find no server. A starting server seems absent while
it rewrites its pid file."""
SEAL_SECONDS_MAX: Final = 10
"""The wait before a problem of the seal is shown. Meanwhile the server retries, and catches up with a finished migration."""


class Node:
    """This machine's node during one run of `setup`.

    A lock keeps other runs out. It is taken at once if the configuration's directory exists, and otherwise by the first
    `save`, which creates that directory.

    Args:
        stack: releases that lock.

    Attributes:
        is_changed: whether this run has changed something; see `did`.
        shares: the key shares from -shares-file; empty without that flag.
    """

    def __init__(self, call: Call, machine: Machine, stack: ExitStack) -> None:
        self.call = call
        self.machine = machine
        self._stack = stack
        self.is_changed = False
        self._is_locked = False
        if exists(machine.config):
            self._lock()
        self.progress = Progress.load(machine.progress_file)
        source = call.flags.text("shares-file")
        self.shares: list[bytes] = []
        if source:
            path = Path("/dev/stdin" if source == "-" else source)
            self.shares = read_shares(path.expanduser())

    def _lock(self) -> None:
        self._stack.callback(os.close, self.machine.lock())
        self._is_locked = True

    def save(self, stage: Stage | None = None) -> None:
        """Write `progress` to its file, with a new stage if one is given."""
        if not self._is_locked:
            self.machine.config.mkdir(0o750, parents=True)  # fails if another run was faster
            self._lock()
        if stage is not None:
            self.progress.stage = stage
        self.progress.save(self.machine.progress_file)

    def did(self, step: str) -> None:
        """Report a finished step on stderr, and note that this run has changed something."""
        self.is_changed = True
        self.call.warn(step)

    def client(self, token: str = "") -> Client:
        """Return a client that ignores the shell's variables, which may be for another server."""
        return Client(Settings(self.progress.address, token, ca_cert=self.progress.ca_file))

    def status(self) -> dict[str, Any]:
        return self.client().fetch("GET", "sys/seal-status")

    def runs_with(self, others: Sequence[files.File]) -> bool:
        """Tell whether the server already runs with its configuration and these other files, so `install` is not needed."""
        # `writable` skips a file that the operator has edited, if `setup` has no new content for it. It raises if such a
        # file, or somebody else's, would have to be replaced.
        wanted = files.writable([*others, files.configuration(self.machine, self.progress)], self.progress)
        is_current = all(exists(file.path) and file.path.read_bytes() == file.content for file in wanted)
        # `entries` returns the node's files in the data directory.
        return is_current and bool(data.entries(self.machine)) and self.machine.is_running()

    def clear(self) -> None:
        """Stop the server of an earlier run, which has no cluster, and check the machine."""
        if self.progress.written:  # An earlier run has written files.
            self.machine.stop()
        checks.before_changes(self.machine, self.progress, are_ports_own=False)

    def install(self, others: Sequence[files.File]) -> None:
        """Write and check the files of a stopped node, and start it."""
        machine = self.machine
        progress = self.progress
        wanted = list(files.writable([*others, files.configuration(machine, progress)], progress))
        self.save()
        machine.prepare()
        files.install(wanted, machine, progress)
        # A joining node has an *admission*: the cluster's settings for it, with a certificate for `key_pem`.
        admission = progress.admission
        if admission and progress.key_pem and progress.is_tls_managed:
            chain_and_key = admission.certificate_pem + admission.ca_pem + progress.key_pem
            files.write(machine.tls / "ca.pem", admission.ca_pem.encode(), 0o644, machine.owner())
            files.write(machine.tls / "node.pem", chain_and_key.encode(), 0o600, machine.owner())
        self.did(f"Configured the node in {machine.config}.")
        for text in (*checks.before_start(machine, progress), *machine.warnings()):
            self.call.warn(f"Warning: {text}")
        self.start()

    def start(self) -> None:
        if not self.machine.is_running():
            self.machine.start()
            self.did("Started the server.")
        self.wait("respond", self.status)

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        """Repeat a request until its result is true.

        Args:
            what: the verb for the error "The server does not …", such as "respond".

        Raises:
            ServerError: the time is up, or the server has ended; with the end of the server's log.
        """
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        absences = 0
        while True:
            cause = ""
            try:
                if condition():
                    return
            except ServerError as error:
                cause = str(error)
            if "failed to verify certificate" in cause and not self.progress.is_tls_managed:
                raise ServerError(f"{cause}\n-tls-cert must be valid for {self.progress.host}, and -ca-cert be its CA.")
            time.sleep(PAUSE_SECONDS)
            absences = 0 if self.machine.is_running() else absences + 1
            if time.monotonic() > deadline or absences > ABSENCES_MAX:
                log = self.machine.last_log_lines()
                raise ServerError(f"The server does not {what}. {cause}\nIts log ends with:\n{log}")

    def unseal(self) -> bool:
        """Unseal the node; return False if the shares are left for later."""
        status = self.status()
        if not status["sealed"]:
            return True
        if not status.get("recovery_seal"):  # A node with recovery keys unseals automatically.
            shares = self._shares_for(status)
            if not shares:
                return False
            self._send_shares(shares, status["t"])  # "t" is the threshold
        # The first wait also ends if the node is still sealed, but reports a problem of its seal. A pending migration of
        # the seal is then left to the operator. Any other problem is shown, and a second wait begins.
        warnings_deadline = time.monotonic() + SEAL_SECONDS_MAX
        self.wait("unseal", lambda: self._is_unsealed_or_stuck(warnings_deadline))
        status = self.status()
        if status["sealed"]:
            if status.get("migration"):
                return False
            self.call.warn("\n  ".join(["The node is still sealed, and keeps trying:", *status.get("warnings", ())]))
            self.wait("unseal", lambda: not self.status()["sealed"])
        self.did("Unsealed the node.")
        return True

    def _shares_for(self, status: dict[str, Any]) -> list[bytes]:
        """Return the shares from -shares-file, or else ask for them."""
        if self.shares:
            return list(dict.fromkeys(self.shares))
        if status.get("migration"):  # A migration of the seal needs `operator unseal -migrate`.
            return []
        return self._ask_for_shares(status["t"])

    def _send_shares(self, shares: list[bytes], threshold: int) -> None:
        if len(shares) < threshold:
            raise CommandError(f"The node needs {threshold} key shares, but got {len(shares)}.")
        self.client().write("sys/unseal", {"reset": True})
        for share in shares[:threshold]:
            self.client().write("sys/unseal", {"key": share.hex()})

    def _is_unsealed_or_stuck(self, warnings_deadline: float) -> bool:
        """Tell whether the node is unsealed, or still reports a problem of its seal after the deadline."""
        status = self.status()
        if not status["sealed"]:
            return True
        return time.monotonic() > warnings_deadline and bool(status.get("warnings"))

    def _ask_for_shares(self, threshold: int) -> list[bytes]:
        # The shares come from -keys-file if it is readable, and otherwise from a prompt. No shares means: unseal later.
        if keys_file := self.call.flags.text("keys-file"):
            with suppress(TextError):  # it was moved away, or is encrypted
                return read_shares(Path(keys_file).expanduser())
        if not self.call.can_prompt:
            return []
        self.call.warn("Enter key shares now, or press Ctrl-D and use `conclave operator unseal` later.")
        try:
            return prompt_shares(self.call, "the cluster", threshold)
        except Unreadable as error:
            raise CommandError(str(error)) from error
        except CommandError:  # There was no input, as after Ctrl-D.
            self.call.warn("")  # This ends the line of the prompt.
            return []

    def follow_address(self) -> None:
        """Adopt an address that the operator has written into the configuration, also for the named server and its login."""
        environment = self.call.environment
        progress = self.progress
        old = self._server_flags()
        servers = NamedServers(environment)
        progress.host, progress.port = files.configured_address(self.machine, progress)
        if progress.address == old["address"]:
            return
        for name in (each for each in servers.names() if servers.read(each) == old):
            login = TokenStore(environment, Settings(old["address"], server=name))
            if login.file and (token := login.read()):  # `file` is None with a token helper.
                TokenStore(environment, Settings(progress.address, server=name)).write(token)
            servers.write(name, self._server_flags())
        self.save()
        self.did(f"The node has moved to {progress.address}. If it still runs at {old['address']}, restart it.")

    def _server_flags(self) -> dict[str, str]:
        progress = self.progress
        return {"address": progress.address} | ({"ca-cert": progress.ca_file} if progress.ca_file else {})

    def register(self) -> str:
        """Make the node a named server, and return its name. It becomes the default unless the user has another server."""
        environment = self.call.environment
        progress = self.progress
        servers = NamedServers(environment)
        flags = self._server_flags()
        known = servers.names()
        # There is one candidate more than there are known servers, so at least one is free.
        candidates = ["local", *(f"local-{number}" for number in range(2, len(known) + 2))]
        name = next(each for each in candidates if each not in known or servers.read(each) == flags)
        is_new = name not in known
        if is_new:
            servers.write(name, flags)
        # Once the setup is complete, a repeated run does not make a known server the default again.
        may_become_default = is_new or progress.stage is not Stage.MEMBER
        if not self._has_other_server(servers) and may_become_default:
            servers.set_default(name)
        return name

    def _has_other_server(self, servers: NamedServers) -> bool:
        """Tell whether the user may already work with a server: by a default, by variables, or by a stored token."""
        environment = self.call.environment
        token_file = TokenStore(environment, Settings()).file
        if servers.default() or set_variables(environment, DECISIVE_VARIABLES):
            return True
        if token_file is None:  # A token helper is configured, and may have a token.
            return True
        return is_present(token_file)

    def command(self, words: str, arguments: str = "") -> str:
        """Return a command line that reaches this node. As a side effect, the node is registered as a named server."""
        name = self.register()
        environment = self.call.environment
        chosen = environment.get(SERVER_VARIABLE) or NamedServers(environment).default()
        is_reached_by_default = chosen == name and not set_variables(environment, DECISIVE_VARIABLES)
        flag = "" if is_reached_by_default else f" -server={name}"
        # Under sudo, the named server and its login are stored for root, so later commands need sudo, too.
        is_under_sudo = environment.get("SUDO_USER") and os.geteuid() == 0
        sudo = "sudo " if is_under_sudo else ""
        return f"{sudo}conclave {words}{flag} {arguments}".rstrip()
