"""The servers that a user has named, in `~/.config/conclave/servers/`.

A name stands for the flags that reach a server, such as its address and CA. So `-server=prod-eu` replaces all of them.

    NAME/server.json    its flags, by their names
    NAME/ca.pem         its CAs, if they were fetched by a fingerprint
    NAME/login          the method and user of its last login, to suggest the command for the next one
    NAME/…              its token (`stored_token.py`)
    .default            the name of the default server

Each file is replaced atomically and belongs to one server, so concurrent commands need no lock.
"""

import json
import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from conclave.client.errors import UsageError
from conclave.formats.files import replacing
from conclave.formats.text import TextError, clean_value, decode_text, read_file, without_last_commas

SERVER_VARIABLE: Final = "CONCLAVE_SERVER"
FILE_FLAGS: Final = ("ca-cert", "ca-path", "client-cert", "client-key")
FLAGS: Final = dict.fromkeys(("address", "namespace", *FILE_FLAGS, "tls-server-name"), str) | {"tls-skip-verify": bool}
"""The flags that a name stands for, and their types."""
LOGIN_METHODS: Final = ("userpass", "ldap", "radius", "okta", "oidc", "github")
"""The auth methods that ask a person for the credentials."""
_NAME: Final = r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}"
_FILE: Final = "server.json"


class NamedServers:
    """Reads and changes the named servers. Invalid and unknown names raise `UsageError`, damaged files `TextError`."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        base = Path(environment.get("XDG_CONFIG_HOME", ""))
        self.root = (base if base.is_absolute() else home(environment) / ".config") / "conclave" / "servers"
        self._default = self.root / ".default"

    def names(self) -> list[str]:
        return sorted(file.parent.name for file in self.files(_FILE))

    def files(self, pattern: str) -> list[Path]:
        """Return the matching files of all servers."""
        return list(self.root.glob(f"*/{pattern}")) if is_present(self.root) else []

    def directory(self, name: str) -> Path:
        if not re.fullmatch(_NAME, name):
            raise UsageError("A server's name has up to 64 letters, digits, dots, dashes and underscores: prod-eu")
        return self.root / name

    def check_known(self, name: str) -> None:
        if not is_present(self.directory(name) / _FILE):
            known = ", ".join(self.names()) or "none"
            raise UsageError(f'No server is named "{name}" (known: {known}); see `conclave servers add -h`')

    def read(self, name: str) -> dict[str, str | bool]:
        """Return the flags of a server."""
        self.check_known(name)
        file = self.directory(name) / _FILE
        try:
            flags = json.loads(without_last_commas(text_of(file)))
        except json.JSONDecodeError as error:
            raise TextError(str(file), str(error)) from None
        if not isinstance(flags, dict) or not flags.get("address"):
            raise TextError(str(file), 'it must be a JSON object with an "address"')
        for flag, value in flags.items():
            if type(value) is not FLAGS.get(flag):
                raise TextError(str(file), f"{flag!r} is unknown, or has the wrong type")
        return flags

    def write(self, name: str, flags: Mapping[str, str | bool]) -> None:
        directory = self.directory(name)
        directory.mkdir(0o700, parents=True, exist_ok=True)
        with replacing(directory / _FILE) as file:
            file.write(json.dumps(flags, indent=2).encode() + b"\n")

    def write_ca(self, name: str, pem: str) -> Path:
        """Store a server's CAs, and return their file."""
        path = self.directory(name).absolute() / "ca.pem"
        path.parent.mkdir(0o700, parents=True, exist_ok=True)
        with replacing(path) as file:
            file.write(pem.encode())
        return path

    def last_login(self, name: str) -> list[str]:
        """Return the arguments that repeat the last login; none if it is unknown."""
        file = self.directory(name) / "login"
        return text_of(file).splitlines() if is_present(file) else []

    def note_login(self, name: str, arguments: list[str]) -> None:
        with replacing(self.directory(name) / "login") as file:
            file.write("\n".join(arguments).encode())

    def default(self) -> str:
        """Return the name of the default server; "" if there is none."""
        return text_of(self._default) if is_present(self._default) else ""

    def set_default(self, name: str) -> None:
        """Make a server the default; "" for none."""
        if name:
            self.check_known(name)
            with replacing(self._default) as file:
                file.write(name.encode())
        else:
            self._default.unlink(missing_ok=True)


def login_words(method: str, path: str, username: str = "NAME", role: str = "") -> list[str]:
    """Return the arguments of `conclave login` for one of the `LOGIN_METHODS`."""
    words = [f"-method={method}"]
    if path != method:
        words.append(f"-path={path}")
    if method == "oidc":
        if role:
            words.append(f"role={role}")
    elif method != "github":
        words.append(f"username={username}")
    return words


def home(environment: Mapping[str, str]) -> Path:
    return Path(environment.get("HOME") or os.path.expanduser("~"))  # noqa: PTH111  (Path's raises for a user without a home)


def is_present(path: Path) -> bool:
    """Tell whether a path exists. Unlike `Path.exists`, this accepts an inaccessible home, as after `sudo -u`."""
    return os.access(path, os.F_OK)


def text_of(file: Path) -> str:
    return clean_value(decode_text(read_file(file), str(file)))
