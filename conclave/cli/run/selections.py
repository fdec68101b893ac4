"""The syntax of -path in `conclave run`: which secrets to read, and how to name the variables for their keys. Pure.

    secret/app?version=1&prefix=APP_
    database/creds/shop?rename=username:PGUSER,password:PGPASSWORD
    secret/shop/*?prefix=*_&names=upper

A path that ends in "/*" selects the secrets of a *folder*. A "*" in its prefix stands for the name of each secret: in the
last example, the key `user` of `secret/shop/db` becomes DB_USER.

The name of a secret may have a "?" too. So only the last one starts options, and only if a known option follows.
"""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from conclave.client.errors import UsageError
from conclave.client.spelling import did_you_mean
from conclave.formats.text import printable

_OPTIONS: Final = {
    "prefix": (r"[^=,?]*", "prefix=DB_"),
    "rename": (r"[^,]+:[^,:=]+", "rename=username:PGUSER,password:PGPASSWORD"),
    "names": ("upper", "names=upper"),
    "version": ("[0-9]{1,9}", "version=3"),
    "override": ("true|false", "override=true"),
}
"""The form of each value, and an example."""


class Selection(NamedTuple):
    """One -path.

    Attributes:
        path: as typed, after the mount if one is given, and without the options and needless slashes.
        renames: the complete names of variables, by key; `prefix` and `is_upper` do not apply to them.
        version: 0 for the newest.
        overrides: whether it is meant to replace variables of earlier paths.
    """

    path: str
    prefix: str
    renames: Mapping[str, str]
    is_upper: bool
    version: int
    overrides: bool

    @property
    def is_folder(self) -> bool:
        return self.path.endswith("/*")

    def name_of(self, key: str, secret: str) -> str:
        """Return the name of a key's variable; `secret` is the path below the folder."""
        name = self.prefix.replace("*", _underscored(secret)) + key
        return self.renames.get(key, shell_name(name) if self.is_upper else name)


def selection_of(text: str, mount: str = "") -> Selection:
    """Parse a -path.

    Raises:
        UsageError: an option is unknown, malformed or repeated.
    """
    path, pairs = _path_and_options(text.strip())
    options: dict[str, str] = {}
    renames: dict[str, str] = {}
    for name, value in pairs:
        if name not in _OPTIONS:
            raise unknown_option(text, name)
        form, example = _OPTIONS[name]
        for part in value.split(",") if name == "rename" else [value]:
            if not re.fullmatch(form, part):
                raise _wrong(text, f'write it as in {example}, with "&" between options')
            if name == "rename":
                key, _, variable = part.rpartition(":")
                _set_once(renames, key, variable, text)
            else:
                _set_once(options, name, part, text)
    selection = Selection(
        path="/".join(filter(None, f"{mount.strip()}/{path}".split("/"))),
        prefix=options.get("prefix", ""),
        renames=renames,
        is_upper="names" in options,
        version=int(options.get("version", 0)),
        overrides=options.get("override") == "true",
    )
    if not path.strip("/ "):
        raise _wrong(text, "name a secret, as in -path=secret/app")
    if selection.is_folder and selection.version:
        raise _wrong(text, "a folder has no version")
    if "*" in selection.prefix and not selection.is_folder:
        raise _wrong(text, '"*" in a prefix needs a folder, as in secret/shop/*')
    return selection


def _path_and_options(text: str) -> tuple[str, list[tuple[str, str]]]:
    """Split a -path into the path, and the name and value of each option."""
    path, mark, query = text.rpartition("?")
    pairs = []
    for option in query.split("&"):
        name, _, value = option.partition("=")
        pairs.append((name, value))
    has_known_option = "=" in query and any(name in _OPTIONS for name, _ in pairs)
    if mark and has_known_option:
        return path, pairs
    return text, []


def _set_once(table: dict[str, str], key: str, value: str, text: str) -> None:
    """Add an entry; a repeat must have the same value. `text` is the whole -path, for the error."""
    if table.setdefault(key, value) != value:
        raise _wrong(text, f"{key} is given twice")


def shell_name(name: str) -> str:
    """Return a name in upper case that is valid in every shell: "2fa-key" becomes "_2FA_KEY"."""
    return re.sub(r"^(?=\d)", "_", _underscored(name.upper()))


def unknown_option(text: str, name: str) -> UsageError:
    """Return the error for a word that is no option, or lacks its value."""
    if name in _OPTIONS:
        _, example = _OPTIONS[name]
        return _wrong(text, f"write it as in {example}")
    return _wrong(text, f'"{name}" is none of the options {", ".join(_OPTIONS)}', did_you_mean(name, _OPTIONS))


def _underscored(name: str) -> str:
    return re.sub(r"[^A-Za-z0-9]", "_", name)


def _wrong(text: str, problem: str, advice: str = "") -> UsageError:
    return UsageError(printable(f"Error in -path={text}: {problem}") + advice)
