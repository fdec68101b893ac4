"""The users and roles of auth methods, and the policies that each gives to a token.

The routes that tell who has which access need these for all auth methods alike. Here, a *login* is no event, but a record
that gives policies: a user, a role, a *directory group* (a group of LDAP, a GitHub team or the like), or a mount's settings.
An *alias* is an entity's account at one mount, and leads from a person to a login.

The records are read through each method's own routes, by a `Reader` (`reader.py`). It returns an empty record for one that is
missing, or that the client may not read.
"""

from collections.abc import AsyncIterator, Iterator
from typing import Any, Final

from msgspec import Struct, structs

from conclave.core.grants.store import ROLE_DIRECTORIES
from conclave.core.identity.attributes import Alias
from conclave.core.identity.entities import Entity
from conclave.core.routing.mounts import Mount
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import Operation
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.names import DEFAULT, login_name
lazy from conclave.system.access.reader import PIECE, Reader

_DIRECTORIES: Final = {
    "groups/": "directory group",  # before the users, who can name them
    "map/teams/": "directory group",
    "users/": "user",
    "map/users/": "user",
    "certs/": "role",
    "role/": "role",
}
"""The directories in which auth methods keep logins, each with the `Login.kind` of its records."""
_METADATA_KEYS: Final = (("users/", "name"), ("role/", "role"), ("certs/", "cert_name"))
"""Directories of records, each with the key in an alias's metadata that names the record of the last login."""
_WITHOUT_PROVIDER: Final = frozenset({"approle", "token", "userpass"})

type Assigned = tuple[tuple[str, str], ...]
"""Names of policies and grants, each with a source, such as "group ops"."""


class Login(Struct, frozen=True, gc=False):
    """A way to get a token."""

    mount: Mount
    kind: str  # "user", "role", "directory group", or "auth method" for its settings
    name: str
    path: str  # of the record with its policies; empty if there is none
    assigned: Assigned = ()
    alias_name: str = ""  # empty if many share it. Never show it: a role id can be a whole credential.
    alias_metadata: dict[str, str] | None = None
    role_id: str = ""  # by which grants name a role that many share (`core/grants/store.py`); not an AppRole's role id

    @property
    def policies(self) -> list[str]:
        """The names of the policies that it gives to a token."""
        return [name for name, _ in self.assigned]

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
    """The logins of a namespace, as far as they have been read. Each reader has one instance; see `read` and `so_far`."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader
        self._by_path: dict[str, Login] = {}
        self._by_alias: dict[str, Login] = {}  # by the alias's id
        self._common: dict[str, Assigned] = {}  # what the settings of each mount give to all its logins
        self._tried: set[str] = set()  # the paths that `_read_one` has asked for, also in vain
        self._is_complete = False

    @classmethod
    def so_far(cls, reader: Reader) -> Logins:
        """Return a reader's instance without reading anything. For a few people, then call `read_named` or `read_of`."""
        if not isinstance(reader.logins, cls):
            reader.logins = cls(reader)
        return reader.logins

    @classmethod
    async def read(cls, reader: Reader) -> Logins:
        """Read all of them, in steps, once for each reader."""
        logins = cls.so_far(reader)
        await logins.read_all()
        return logins

    async def read_all(self) -> None:
        """Read those that are still missing."""
        if not self._is_complete:
            async for mount in cooperatively(list(self._reader.view.router.auth_mounts.values()), 1):
                await self._read_mount(mount)
            self._is_complete = True

    async def read_named(self, mount: Mount, name: str) -> None:
        """Read the user or role with a name at a mount, if there is one."""
        for directory, kind in _DIRECTORIES.items():
            if kind != "directory group":
                await self._read_one(mount, directory, name.lower())
                if mount.path + directory + name.lower() not in self._by_path:  # LDAP can tell cases apart.
                    await self._read_one(mount, directory, name)

    async def read_of(self, entity: Entity) -> None:
        """Read the logins behind the aliases of an entity."""
        for alias in self._reader.identities.aliases_of(entity):
            if mount := self._reader.view.router.auth_mounts.get(alias.mount_accessor):
                await self.read_named(mount, name_of(mount, alias))
                for directory, name in _last_used(alias):
                    await self._read_one(mount, directory, name)

    def __iter__(self) -> Iterator[Login]:
        return iter(self._by_path.values())

    def alias_of(self, login: Login) -> Alias | None:
        """Return the alias of a user or an AppRole; None before its first login."""
        return self._reader.identities.alias_named(login.mount.accessor, login.alias_name) if login.alias_name else None

    def of(self, alias: Alias) -> Login | None:
        """Return the login behind an alias, with the role of its last use; None if its mount is gone."""
        mount = self._reader.view.router.auth_mounts.get(alias.mount_accessor)
        # `_by_alias` has the users and AppRoles that have been read, so call `read_of` or `read_all` first.
        if mount is None or alias.id in self._by_alias:
            return self._by_alias.get(alias.id)
        # No record belongs to this alias alone. Without an external provider, nothing else can give it policies.
        kind = "role" if mount.type == "approle" else "user"
        bare = Login(mount, kind, name_of(mount, alias), path="", alias_name=alias.name)
        if not bare.has_provider:
            return bare
        # The provider may still admit the person. The policies are then those of the record that the last login has used,
        # or else those of the mount's settings, or else only the default policy.
        used_paths = [directory + name for directory, name in _last_used(alias)]
        for path in (*used_paths, "config"):
            if used := self._by_path.get(mount.path + path):
                return structs.replace(bare, path=used.path, assigned=used.assigned, role_id=used.role_id)
        return structs.replace(bare, assigned=((DEFAULT, f"auth method {mount.path}"),))

    async def _read_mount(self, mount: Mount) -> None:
        await self._read_settings(mount)
        for directory in _DIRECTORIES:
            async for name, record in records_in(self._reader, mount, directory):
                await self._add_record(mount, directory, name, record)

    async def _read_settings(self, mount: Mount) -> None:
        if mount.path in self._common:
            return
        config = await self._reader.call(mount, "config", Operation.READ)
        source = f"auth method {mount.path}"
        common = self._common[mount.path] = _assigned(config, source)
        if "token_policies" in config:  # The settings alone can give a token, so they are a login, too.
            # RADIUS gives further policies to a user without a record.
            others = tuple((each, source) for each in _names(config.get("unregistered_user_policies")))
            self._add(Login(mount, "auth method", mount.path, mount.path + "config", common + others))

    async def _read_one(self, mount: Mount, directory: str, name: str) -> None:
        path = mount.path + directory + name
        if self._is_complete or not name or path in self._tried:
            return
        self._tried.add(path)
        await self._read_settings(mount)
        try:
            record = await self._reader.call(mount, directory + name, Operation.READ)
        except InvalidRequest:  # No record of this method can have such a name.
            return
        if record and _is_record(self._reader, mount, directory + name):
            for group in _names(record.get("groups")):  # `_add_record` expects that a user's groups have been read.
                await self._read_one(mount, "groups/", group)
            await self._add_record(mount, directory, name, record)

    async def _add_record(self, mount: Mount, directory: str, name: str, record: dict[str, Any]) -> None:
        kind = _DIRECTORIES[directory]
        login = Login(mount, kind, name, mount.path + directory + name)
        assigned = self._common[mount.path] + _assigned(record, f"{kind} {login.spelling}")
        for group in _names(record.get("groups")):
            mapped = self._by_path.get(f"{mount.path}groups/{group}")
            assigned += mapped.assigned if mapped else ()
        is_shared = ROLE_DIRECTORIES.get(mount.type) == directory  # a role with which many people log in
        self._add(
            structs.replace(
                login,
                assigned=assigned,
                alias_name=await self._alias_name(login),
                alias_metadata=record.get("alias_metadata") or None,
                role_id=self._reader.grants.role_id(mount.uuid, name) if is_shared else "",
            )
        )

    async def _alias_name(self, login: Login) -> str:
        # A user's alias has the user's name, and an AppRole's alias has its role id. Other logins have no alias of their own.
        if login.mount.type != "approle":
            return login.name if login.kind == "user" else ""
        # With `is_shown=False`, the client needs no permission for this read. So the role id must never reach a response.
        found = await self._reader.call(login.mount, f"role/{login.name}/role-id", Operation.READ, is_shown=False)
        return str(found.get("role_id", ""))

    def _add(self, login: Login) -> None:
        self._by_path[login.path] = login
        if alias := self.alias_of(login):
            self._by_alias[alias.id] = login


def _last_used(alias: Alias) -> list[tuple[str, str]]:
    """Return the directories and names of the records that the last login of an alias has named."""
    metadata = alias.metadata or {}
    return [(directory, metadata[key].lower()) for directory, key in _METADATA_KEYS if key in metadata]


def _is_record(reader: Reader, mount: Mount, path: str) -> bool:
    """Tell a user or a role from a part of one, such as `role/shop/policies`."""
    # The route of a whole record ends with the placeholder for its name, as in `role/{name}`.
    engine = reader.view.engine_of(mount)
    return engine is not None and any(each.pattern.endswith("}") for each in engine.declarations_of(path))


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


def _assigned(record: dict[str, Any], source: str) -> Assigned:
    # The methods differ in the field's name; GitHub's teams and users have `value`. Only a record with `token_policies` has
    # the settings of a token, and so decides whether the default policy is added.
    names = _names(record.get("token_policies") or record.get("policies") or record.get("value"))
    if "token_policies" in record and not record.get("token_no_default_policy"):
        names.append(DEFAULT)
    return tuple((name.lower(), source) for name in names)


def _names(value: str | list[str] | None) -> list[str]:
    """Return the names in a list or in a comma-separated string, without empty ones."""
    if not value:
        return []
    parts = value.split(",") if isinstance(value, str) else value
    return [each.strip() for each in parts if each.strip()]
