"""Saves the files that `conclave kubernetes setup` produces: manifests, flags of kube-apiserver, and credentials.

The command can be repeated, so a file may exist already. If it has other content, it is kept with a warning, unless the
command has -overwrite. The `Report` collects the warnings and the changes for the command's output.
"""

import os
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from conclave.agent import files
from conclave.client.errors import CommandError
from conclave.formats.text import clean_value, plain_lines
from conclave.kubernetes.setup.plan import Report

_CREDENTIAL_MODE: Final = 0o600


class Directory:
    """The output directory, which is created if it is missing.

    Raises:
        CommandError: it cannot be written. Methods raise `AgentError` for a file that cannot be read or written.
    """

    def __init__(self, path: Path, report: Report, *, overwrites: bool) -> None:
        try:
            path.mkdir(0o700, parents=True, exist_ok=True)
        except OSError as error:
            raise CommandError(f"cannot create the directory {path}: {error.strerror}") from error
        if not os.access(path, os.W_OK | os.X_OK):
            raise CommandError(f"cannot write to the directory {path}")
        self._path = path
        self._report = report
        self._overwrites = overwrites

    def save(self, name: str, text: str) -> None:
        """Write a file, unless it has this text already."""
        old = self._read(name)
        if old is None or (old != text and self._replaces_or_warns(name, "differs from what these flags give")):
            self._write(name, text)

    def save_flags(self, name: str, flags: Sequence[str]) -> None:
        """Add flags of the form `--name=value` to a file with one flag in each line.

        Flags with other names stay. For example, the set-up of the KMS plugin keeps the flags of the token signer.
        """
        old = (self._read(name) or "").splitlines()
        missing = [flag for flag in flags if flag not in old]
        if not missing:
            return
        missing_names = {flag.partition("=")[0] for flag in missing}
        kept = [line for line in old if line.partition("=")[0] not in missing_names]
        replaces_values = kept != old
        if replaces_values and not self._replaces_or_warns(name, "has other values for these flags"):
            return
        self._write(name, "".join(f"{line}\n" for line in [*kept, *missing]))

    def save_credential(self, name: str, is_valid: Callable[[str], bool], create: Callable[[], str]) -> None:
        """Create a credential, unless the file has a valid one.

        An invalid one may belong to another vault, so only -overwrite replaces it.
        """
        old = clean_value(self._read(name) or "")
        if not old or (not is_valid(old) and self._replaces_or_warns(name, "is not valid in this vault")):
            self._write(name, create() + "\n", _CREDENTIAL_MODE)
        else:  # The content stays, but the file gets the mode of a credential.
            files.write(self._path / name, (self._path / name).read_bytes(), _CREDENTIAL_MODE)

    def _replaces_or_warns(self, name: str, reason: str) -> bool:
        """Return True with -overwrite. Otherwise, report that the file is kept, and return False."""
        if not self._overwrites:
            self._report.warnings.append(f"Kept {self._path / name}, which {reason}. -overwrite replaces it.")
        return self._overwrites

    def _read(self, name: str) -> str | None:
        path = self._path / name
        return plain_lines(files.read_text(str(path))) if path.exists() else None

    def _write(self, name: str, text: str, mode: int | None = None) -> None:
        files.write(self._path / name, text.encode(), mode)
        self._report.changes.append(f"Wrote {self._path / name}.")
