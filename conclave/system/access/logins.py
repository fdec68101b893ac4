"""The users and roles of auth methods, as their own routes show them, and the policies that each gives to a token."""

from collections.abc import AsyncIterator, Iterator
from typing import Any, Final

from msgspec import Struct, structs

from conclave.core.identity.attributes import Alias
from conclave.core.routing.mounts import Mount
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import Operation
from conclave.sdk.names import DEFAULT, login_name
from conclave.system.access.reader import PIECE, Reader

_DIRECTORIES: Final = {
    "groups/": "directory group",  # before the users, who can name them
    "map/teams/": "directory group",
    "users/": "user",
    "map/users/": "user",
    "certs/": "role",
    "role/": "role",
}
_WITHOUT_PROVIDER: Final = frozenset({"approle", "token", "userpass"})

Grants = tuple[tuple[str, str], ...]
"""Names of policies, each with a source, such as "group ops"."""


class Login(Struct, frozen=True, gc=False):
    """A way to get a token."""

    mount: Mount
    kind: str  # "user", "role", "directory group", or "auth method" for its settings
    name: str
    path: str  # of the record with its policies; empty if there is none
    grants: Grants = ()
    alias_name: str = ""  # empty if many share it. Never show it: a role id can be a whole credential.
    alias_metadata: dict[str, str] | None = None

    @property
    def spelling(self) -> str:
        """Its name with its mount: "userpass/alice"."""
        return self.mount.path.removeprefix("auth/") + self.name

    @property
    def has_provider(self) -> bool:
        """Whether an external system decides who can log in."""
        return self.mount.type not in _WITHOUT_PROVIDER

    @property
    def is_usable(self) -> bool:
        """False if only the alias of a deleted user or role is left."""
        return bool(self.path) or self.has_provider


class Logins:
    """The logins of a namespace. Get them from `read`."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader
        self._by_path: dict[str, Login] = {}
        self._by_alias: dict[str, Login] = {}  # by the alias's id

    @classmethod
    async def read(cls, reader: Reader) -> Logins:
        """Read all of them, in steps, once for each reader."""
        if not isinstance(logins := reader.logins, cls):
            logins = cls(reader)
            async for mount in cooperatively(list(reader.view.router.auth_mounts.values()), 1):
                await logins._read_mount(mount)
            reader.logins = logins
        return logins

    def __iter__(self) -> Iterator[Login]:
        return iter(self._by_path.values())

    def alias_of(self, login: Login) -> Alias | None:
        """Return the alias of a user or an AppRole; None before its first login."""
        return self._reader.identities.alias_named(login.mount.accessor, login.alias_name) if login.alias_name else None

    def of(self, alias: Alias) -> Login | None:
        """Return the login behind an alias, with the role of its last use; None if its mount is gone."""
        mount = self._reader.view.router.auth_mounts.get(alias.mount_accessor)
        if mount is None or alias.id in self._by_alias:
            return self._by_alias.get(alias.id)
        told, name = alias.metadata or {}, name_of(mount, alias)
        bare = Login(mount, "role" if mount.type == "approle" else "user", name, "", alias_name=alias.name)
        if not bare.has_provider:
            return bare
        named = (("users/", "name"), ("role/", "role"), ("certs/", "cert_name"))
        for path in (*(directory + told[key].lower() for directory, key in named if key in told), "config"):
            if used := self._by_path.get(mount.path + path):
                return structs.replace(bare, path=used.path, grants=used.grants)
        return structs.replace(bare, grants=((DEFAULT, f"auth method {mount.path}"),))

    async def _read_mount(self, mount: Mount) -> None:
        config = await self._reader.call(mount, "config", Operation.READ)
        source = f"auth method {mount.path}"
        common = _grants(config, source)
        if "token_policies" in config:
            others = tuple((each, source) for each in _names(config.get("unregistered_user_policies")))
            self._add(Login(mount, "auth method", mount.path, mount.path + "config", common + others))
        for directory, kind in _DIRECTORIES.items():
            async for name, record in records_in(self._reader, mount, directory):
                login = Login(mount, kind, name, mount.path + directory + name)
                grants = common + _grants(record, f"{kind} {login.spelling}")
                for group in _names(record.get("groups")):
                    mapped = self._by_path.get(f"{mount.path}groups/{group}")
                    grants += mapped.grants if mapped else ()
                alias_name, custom = await self._alias_name(login), record.get("alias_metadata") or None
                self._add(structs.replace(login, grants=grants, alias_name=alias_name, alias_metadata=custom))

    async def _alias_name(self, login: Login) -> str:
        if login.mount.type != "approle":
            return login.name if login.kind == "user" else ""
        found = await self._reader.call(login.mount, f"role/{login.name}/role-id", Operation.READ, is_shown=False)
        return str(found.get("role_id", ""))

    def _add(self, login: Login) -> None:
        self._by_path[login.path] = login
        if alias := self.alias_of(login):
            self._by_alias[alias.id] = login


def name_of(mount: Mount, alias: Alias) -> str:
    """Return the login name of an alias; for an AppRole, the role's name."""
    return login_name({"name": alias.name, "mount_type": mount.type, "metadata": alias.metadata})


async def records_in(reader: Reader, mount: Mount, directory: str) -> AsyncIterator[tuple[str, dict[str, Any]]]:
    """Yield the names and the data of the records below a directory of an auth method."""
    waiting = [""]
    while waiting:
        below = waiting.pop()
        listed = await reader.call(mount, directory + below, Operation.LIST)
        async for name in cooperatively(listed.get("keys", ()), PIECE):
            if name.endswith("/"):
                waiting.append(below + name)
            elif record := await reader.call(mount, directory + below + name, Operation.READ):
                yield below + name, record


def _grants(record: dict[str, Any], source: str) -> Grants:
    names = _names(record.get("token_policies") or record.get("policies") or record.get("value"))
    if "token_policies" in record and not record.get("token_no_default_policy"):
        names.append(DEFAULT)
    return tuple((name.lower(), source) for name in names)


def _names(value: str | list[str] | None) -> list[str]:
    return [each.strip() for each in (value.split(",") if isinstance(value, str) else value or ()) if each.strip()]
