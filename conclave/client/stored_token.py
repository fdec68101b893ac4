"""Where `login` keeps a token: in a file, or with the user's token helper.

A *token helper* is a program that the user has configured to keep the token, for example in a keychain. It is run with the
argument `get`, `store` or `erase`. A *named server* is one whose address and flags the user has saved (`named_servers.py`).

Without a named server, the file is `~/.vault-token` (0600, no newline), as for Vault's own clients. The directory of a named
server has:

    ADDRESS.server-token    its token, or
    ADDRESS.TOKEN.helper    an empty file, if the helper has the token

ADDRESS and TOKEN are digests, so a changed address finds no token. The empty file is called a *mark*. A helper may keep only
one token: after logins at `prod` and then at `test`, it returns the token of `test` for both. That token has no mark in the
directory of `prod`, so it is not sent there.

Source: the pages "Token helpers" of Vault and OpenBao.
"""

import os
import sys
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final
lazy import hashlib
lazy import subprocess

from conclave.client.errors import CommandError
from conclave.client.named_servers import SERVER_VARIABLE, NamedServers, home, is_present, text_of
from conclave.client.settings import Settings
from conclave.formats.files import replacing
from conclave.formats.text import TextError, clean_value, decode_text, read_file, variable
lazy from conclave.formats import hcl

_SUFFIX: Final = ".server-token"


class ForeignToken(CommandError):
    """A stored token belongs to another server."""


class TokenStore:
    """The stored token for the server of some settings. Failures raise `CommandError`, `TextError` or `OSError`.

    Attributes:
        file: the place of the token; None if a helper keeps it.
    """

    def __init__(self, environment: Mapping[str, str], settings: Settings) -> None:
        self._environment = environment
        self._settings = settings
        self._servers = NamedServers(environment)
        self._directory = self._servers.directory(settings.server) if settings.server else None
        self._helper = _configured_helper(environment)
        if self._directory:
            file = self._directory / (_digest(settings.address) + _SUFFIX)
        else:
            _, named = variable(environment, "BAO_TOKEN_PATH", "VAULT_TOKEN_PATH")
            file = Path(named) if named else home(environment) / ".vault-token"
        self.file = None if self._helper else file

    def read(self) -> str:
        """Return the token; "" if there is none.

        Raises:
            ForeignToken: it must not be sent to this server.
        """
        if self.file:
            # VAULT_TOKEN_PATH may lead to the file of a named server. This raises if that server has another address.
            server_of(self.file, [self._settings.address])
            return text_of(self.file) if os.access(self.file, os.R_OK) and not self.file.is_dir() else ""
        token = self._ask("get")
        mark = self._mark(token)
        marks = self._marks_of(token)
        if self._directory:
            is_for_this_server = self._directory / mark in marks
        else:  # Without a named server, a token may have no mark. If it has any, one must be for this address.
            is_for_this_server = not marks or any(each.name == mark for each in marks)
        if token and not is_for_this_server:
            raise ForeignToken("the token helper has the token of another server or login; log in again")
        return token

    def write(self, token: str) -> None:
        """Replace the token."""
        # `kept` is the new token file or the new mark. All other token files and marks of a named server are removed.
        kept = self.file
        if kept:
            with replacing(kept) as file:
                file.write(token.encode())
        else:
            if self._directory:  # first, so that the helper never has the token without its mark
                kept = self._directory / self._mark(token)
                kept.touch(0o600)
            self._ask("store", token)
        self._remove_files(but=kept)

    def erase(self) -> None:
        """Forget the token."""
        if self.file:
            self.file.unlink(missing_ok=True)
        elif not self._directory:
            self._ask("erase")
        # That leaves a named server with a helper. The helper's token may be another server's by now, so it is erased only
        # if one of its marks is in this server's directory. If that directory has no mark at all, the helper is not run.
        has_mark = self._helper and any(file.suffix != _SUFFIX for file in self._files())
        if has_mark and set(self._marks_of(self._ask("get"))) & set(self._files()):
            self._ask("erase")
        self._remove_files(but=None)

    def is_stored(self) -> bool:
        """Tell whether a named server has had a login. This does not run the helper, which may prompt."""
        address_digest = _digest(self._settings.address)
        if self.file:
            return is_present(self.file)
        return any(file.match(f"{address_digest}.*.helper") for file in self._files())

    def _mark(self, token: str) -> str:
        return f"{_digest(self._settings.address)}.{_digest(token)}.helper"

    def _marks_of(self, token: str) -> list[Path]:
        """Return a token's marks in the directories of all named servers."""
        return self._servers.files(f"*.{_digest(token)}.helper")

    def _files(self) -> list[Path]:
        """Return the token files and marks of this named server; none without a named server."""
        found = self._directory.iterdir() if self._directory else ()
        return [file for file in found if file.suffix in (_SUFFIX, ".helper")]

    def _remove_files(self, *, but: Path | None) -> None:
        for file in self._files():
            if file != but:
                file.unlink(missing_ok=True)

    def _ask(self, operation: str, token: str = "") -> str:
        """Run the helper. It has no time limit, because a keychain may wait for its password."""
        settings = self._settings
        variables = dict(self._environment)
        namespace = settings.namespace
        # The helper gets a named server's stored namespace, because -namespace does not change that server's token.
        # If the server's saved flags are damaged, the settings have no address, and the flags are not read again.
        if settings.server and settings.address:
            namespace = str(self._servers.read(settings.server).get("namespace", ""))
        for name, value in (("ADDR", settings.address), ("NAMESPACE", namespace.strip("/"))):
            for full in (f"BAO_{name}", f"VAULT_{name}"):
                # A helper may look its token up by these values. So one that differs only in outer slashes stays as it is.
                if variables.get(full, "").strip("/") != value:
                    variables[full] = value
        shell = () if sys.platform == "win32" else ("/bin/sh", "-c", '"$0" "$1"')  # for scripts without "#!"
        done = subprocess.run(  # noqa: S603  (the user's own program)
            [*shell, self._helper, operation],
            input=token.encode(),
            capture_output=True,
            env=variables | {SERVER_VARIABLE: settings.server},
            check=False,
        )
        if done.returncode:
            said = done.stderr.decode(errors="replace").strip() or "no message"
            said = said.replace(token, "***") if token else said
            raise CommandError(f"The token helper `{self._helper} {operation}` exited with {done.returncode}: {said}")
        return clean_value(decode_text(done.stdout, "the output of the token helper"))


def server_of(file: Path, addresses: Iterable[str]) -> str:
    """Return the named server whose token is in a file; "" for any other file.

    Raises:
        ForeignToken: one of the addresses is not that server's.
    """
    file = Path(os.path.realpath(file))
    if file.suffix != _SUFFIX:
        return ""
    if any(_digest(address) != file.stem for address in addresses):
        raise ForeignToken(f'the token file belongs to the server "{file.parent.name}", which has another address')
    return file.parent.name


def _configured_helper(environment: Mapping[str, str]) -> str:
    """Return the path of the token helper, or "". Other files with these names, such as a server's, are ignored."""
    _, named = variable(environment, "BAO_CONFIG_PATH", "VAULT_CONFIG_PATH")
    names = [named] if named else ["~/.bao", "~/.vault"]
    files = [_expanded(name, environment) for name in names]
    for file in files:
        if not (is_present(file) and file.is_file()):
            continue
        # The file may be in UTF-16, where each letter of the word comes with a zero byte.
        if b"token_helper" not in read_file(file).replace(b"\0", b""):
            continue
        try:
            item = hcl.parse(decode_text(read_file(file), str(file))).body.get("token_helper")
        except hcl.HclError as error:
            raise TextError(str(file), str(error)) from None
        if item and item.value != "":
            helper = _expanded(str(item.value), environment)
            if not helper.is_absolute():  # it would run a program of whichever directory the user is in
                raise TextError(str(file), f"line {item.line}: token_helper must be the absolute path of a program")
            return str(helper)
    return ""


def _expanded(path: str, environment: Mapping[str, str]) -> Path:
    return home(environment) / path[2:] if path.startswith(("~/", f"~{os.sep}")) else Path(path)


def _digest(text: str) -> str:
    return hashlib.sha256(text.rstrip("/").encode()).hexdigest()[:32]
