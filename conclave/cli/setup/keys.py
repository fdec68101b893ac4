"""Hands a new cluster's key shares to the operator, during `conclave setup`: in the output, or in the file of -keys-file.

`setup` records its progress, so that it can be repeated (`conclave/setup/progress.py`). Until the stage `KEYS_SHOWN` is
saved, a repeat sets the new cluster aside and starts again, which makes these shares useless (`founding.py`).

With -pgp-keys, the shares are encrypted here, not by the server, because this process needs them in clear to unseal the node.
"""

import base64
import json
import os
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from conclave.cli.output import show_document
from conclave.cli.public_keys import public_keys
from conclave.cli.setup import report
from conclave.cli.setup.node import Node
from conclave.client.errors import CommandError, UsageError
from conclave.crypto.pgp.encryption import encrypt
from conclave.crypto.pgp.keys import PgpError
from conclave.formats.files import exists
from conclave.server.diagnose.machine import write_problem
from conclave.setup import files
from conclave.setup.progress import Stage, digest

SHARES_MAX: Final = 255


class Handover:
    """The operator's choices about the shares. Raises `CommandError` unless they can be met."""

    def __init__(self, node: Node) -> None:
        self._node = node
        flags = node.call.flags
        self._pgp_keys = public_keys(flags.text("pgp-keys"))
        if self._pgp_keys and not flags.is_given("key-shares"):
            self.count = len(self._pgp_keys)
        else:
            self.count = flags.integer("key-shares")
        self.threshold = flags.integer("key-threshold") if flags.is_given("key-threshold") else self.count // 2 + 1
        if not (1 < self.threshold <= self.count <= SHARES_MAX or self.threshold == self.count == 1):
            raise UsageError(f"-key-threshold must be between 2 and -key-shares (at most {SHARES_MAX}), or both be 1")
        if len(self._pgp_keys) not in (0, self.count):
            raise UsageError(f"-pgp-keys has {len(self._pgp_keys)} keys, for {self.count} shares")
        # An unusable PGP key must fail now, before the cluster is initialised.
        self._encoded([b"test"] * self.count)
        self._file = Path(flags.text("keys-file")).expanduser().resolve() if flags.text("keys-file") else None
        self._check_destination()

    def _check_destination(self) -> None:
        file = self._file
        machine = self._node.machine
        if file is None:
            with suppress(OSError):  # The output may have no file descriptor.
                if os.path.samestat(os.fstat(self._node.call.stdout.fileno()), Path(os.devnull).stat()):
                    raise UsageError("The output is discarded, so nobody would see the key shares. Use -keys-file.")
        elif exists(file):
            raise UsageError(f"-keys-file: {file} exists, and may have the keys of another cluster")
        elif any(map(file.is_relative_to, (machine.config, machine.data, machine.logs, machine.backups))):
            raise UsageError("-keys-file must not lie in the server's directories")
        # The file's directory may still be missing if it lies above the configuration's directory, which `setup` creates.
        elif problem := write_problem(file, creates_directories=file.parent in machine.config.parents):
            raise UsageError(f"-keys-file: {problem}")

    def _encoded(self, shares: list[bytes]) -> list[str]:
        if self._pgp_keys:
            try:
                shares = [each.message for each in encrypt(self._pgp_keys, [share.hex() for share in shares])]
            except PgpError as error:
                raise UsageError(f"-pgp-keys: {error}") from error
        return [base64.b64encode(share).decode() for share in shares]

    def perform(self, root_token: str, *, is_recovery: bool) -> bool:
        """Show or store the node's shares, and record that.

        Args:
            root_token: goes into the progress file, where it stays until it is revoked.
            is_recovery: whether the shares are recovery keys, as with an automatic seal.

        Returns:
            whether this has printed the final report, too. In JSON or YAML, the report and the shares are one document.
        """
        node = self._node
        call = self._node.call
        progress = self._node.progress
        shares = self._encoded(node.shares)
        keys: dict[str, Any] = {"unseal_keys_b64": shares, "unseal_threshold": self.threshold}
        if is_recovery:
            keys = {"recovery_keys_b64": shares, "recovery_keys_threshold": self.threshold}
        progress.root_token = root_token
        if self._file:
            self._check_destination()
            content = json.dumps(keys, indent=2).encode() + b"\n"
            progress.keys_file = str(self._file)
            progress.written[str(self._file)] = [digest(content)]
            node.save()  # so that a repeat recognises the file
            files.write(self._file, content, 0o600)
        else:
            if not show_document(call, report.document(node) | keys):
                title = "Recovery" if is_recovery else "Unseal"
                call.out("".join(f"\n{title} Key {number}: {share}" for number, share in enumerate(shares, 1)) + "\n")
            self._confirm()
        node.save(Stage.KEYS_SHOWN)
        node.did("Handed over the keys.")
        return not self._file and call.format != "table"

    def _confirm(self) -> None:
        call = self._node.call
        call.stdout.flush()
        with suppress(OSError):  # only a file can be synced
            os.fsync(call.stdout.fileno())
        if self._pgp_keys:
            call.warn("To decrypt a share: echo SHARE | base64 -d | gpg -d")
        if call.can_prompt and not self._are_stored():
            raise CommandError("Discard these keys. Repeat the command to get new ones.")

    def _are_stored(self) -> bool:
        """Ask twice, because a stray Enter, or Ctrl-C to copy, must not void keys that were just handed out."""
        call = self._node.call
        for consequence in ("They are never shown again.", "Any answer but y makes them invalid."):
            try:
                if call.agrees(f"Have you stored these keys? {consequence}"):
                    return True
            except KeyboardInterrupt:
                call.warn("")
        return False
