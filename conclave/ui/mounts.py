"""The mounts that a token sees, from `sys/internal/ui/mounts`, and the declarations of their engines.

The API has two *tables* of mounts: "secret" for secrets engines, and "auth" for auth methods. A namespace can have very many
mounts, so a page fetches only the first ones of each table, and others when it needs them.
"""

import ast
from collections.abc import AsyncGenerator, Iterable, Mapping
from functools import cache
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple

from conclave import engines, methods
from conclave.core.routing.mounts import SYSTEM_PATH, engine_key_of
from conclave.sdk.engine import Engine
from conclave.sdk.names import AUTH_PREFIX
from conclave.sdk.registry import NotLoaded, Registry
from conclave.system.routes.whole import System
from conclave.ui.client import ApiClient

FIRST_MOUNTS: Final = 24
"""Mounts of each table that every page fetches: enough for the sidebar, and all of them in most namespaces."""
FETCHED_AT_ONCE: Final = 250
"""Mounts in one response, which takes about 2 ms to decode."""
METHODS_FOR_PEOPLE: Final = {
    "userpass": "Username",
    "ldap": "LDAP",
    "radius": "RADIUS",
    "oidc": "OIDC",
    "okta": "Okta",
    "github": "GitHub",
}
"""The types of auth methods that the sign-in page offers, with their labels."""
_VISIBLE: Final = "sys/internal/ui/mounts"

type TableName = Literal["auth", "secret"]


class Mount(NamedTuple):
    """A secrets engine or an auth method."""

    path: str  # "secret/", "auth/userpass/"
    kind: str  # the key in the registry: "kv-v2", "system"; for auth methods with a prefix: "auth/ldap"
    description: str = ""
    accessor: str = ""

    @property
    def is_auth(self) -> bool:
        return self.path.startswith(AUTH_PREFIX)

    @property
    def tuning_path(self) -> str:
        return f"sys/{self.path}tune" if self.is_auth else f"sys/mounts/{self.path}tune"

    @property
    def engine(self) -> type[Engine] | None:
        """The class with its declarations; None if this node does not have it, or cannot import it."""
        if self.path == SYSTEM_PATH:
            return System
        try:
            return self._registry.get(self.kind.removeprefix(AUTH_PREFIX))
        except NotLoaded:
            return None

    async def load_engine(self) -> None:
        """Import `engine` in a thread, if this process has not used it yet."""
        await self._registry.load(self.kind.removeprefix(AUTH_PREFIX))

    @property
    def _registry(self) -> Registry[Engine]:
        return methods.REGISTRY if self.is_auth else engines.REGISTRY


class Mounts:
    """The mounts that a token sees in a namespace, fetched as a page needs them. There are none before `load`."""

    def __init__(self, api: ApiClient) -> None:
        self.first: list[Mount] = []  # up to `FIRST_MOUNTS` of each table
        # The number of requests that wait for this token's approval; None if the token is not an approver's.
        self.approvals: int | None = None
        self._api = api
        self._known: list[Mount] = []  # `first`, and the mounts that `at` has fetched
        self._are_all_known = True  # whether `first` has all mounts, so that no further request is needed

    async def load(self) -> None:
        """Fetch the first mounts. The same response has the number of waiting approvals, for the sidebar."""
        tables = await self._api.read(_VISIBLE, limit=FIRST_MOUNTS, approvals="true")
        self.approvals = tables.get("approvals")
        self.first = mounts_of(tables)
        self._known = list(self.first)
        self._are_all_known = len(tables["auth"]) < FIRST_MOUNTS and len(tables["secret"]) < FIRST_MOUNTS

    def known_at(self, path: str) -> Mount | None:
        """Return the mount that a path belongs to, without a request. It may miss the mount unless `at` has had that path."""
        return mount_at(self._known, path)

    async def at(self, path: str) -> Mount | None:
        """Return the mount that a path belongs to."""
        if path and not self._are_all_known and self.known_at(path) is None:
            self._known += mounts_of((await self._api.call("GET", _VISIBLE, query={"path": path})).data)
        return self.known_at(path)

    async def subject_of(self, path: str) -> Mount | None:
        """Return the mount that a page is about: the one that it tunes, or else the one that its path belongs to."""
        containing = await self.at(path)
        if path.startswith(SYSTEM_PATH) and path.endswith("/tune"):
            # "sys/mounts/kv/tune" tunes "kv/", and "sys/auth/ldap/tune" tunes "auth/ldap/".
            tuned = await self.at(path.removeprefix(SYSTEM_PATH).removeprefix("mounts/"))
            if tuned is not None and tuned.tuning_path == path:
                return tuned
        return containing

    async def page(self, table: TableName, after: str, limit: int) -> list[Mount]:
        """Return the first mounts of a table after a path, which starts with "auth/" for an auth method."""
        mounts = self.first
        is_auth = table == "auth"
        if not self._are_all_known:
            name = after.removeprefix(AUTH_PREFIX) if is_auth else after
            mounts = mounts_of(await self._api.read(_VISIBLE, table=table, after=name, limit=limit))
        in_table = [mount for mount in mounts if mount.is_auth == is_auth]
        return [mount for mount in in_table if mount.path > after][:limit]

    async def walk(self, table: TableName) -> AsyncGenerator[Mount]:
        """Yield all mounts of a table, sorted by path."""
        after = ""
        while True:
            mounts = await self.page(table, after, FETCHED_AT_ONCE)
            for mount in mounts:
                yield mount
            if len(mounts) < FETCHED_AT_ONCE:
                return
            after = mounts[-1].path

    async def all(self, *tables: TableName) -> list[Mount]:
        """Return all mounts of some tables, sorted by path; for the few pages that offer or search them all."""
        return sorted([mount for table in tables async for mount in self.walk(table)])


def summaries(registry: Registry[Engine]) -> dict[str, str]:
    """Return one line about each type of engine or auth method, without importing any.

    For a built-in type, that is the first line of its class's docstring. This reads source files, so call it in a thread.
    """
    found = {}
    for name in list(registry):
        entry = registry.peek(name)
        plugin = registry.plugins.get(name)
        if plugin is not None:
            found[name] = f"A plugin of {plugin.package} {plugin.version}."
        elif isinstance(entry, str):  # the reference to a class that is not imported yet
            found[name] = _docstring(entry).partition("\n")[0]
        else:
            found[name] = (entry.__doc__ or "").partition("\n")[0]
    return found


@cache
def _docstring(reference: str) -> str:
    """Return the docstring of a built-in class from its source. `reference` is the module, a colon and the class's name."""
    module, _, name = reference.partition(":")
    import_root = Path(engines.__file__).parents[2]  # the directory that contains `conclave/`
    path = import_root.joinpath(*module.split("."))
    source_file = path / "__init__.py" if path.is_dir() else path.with_suffix(".py")
    for node in ast.parse(source_file.read_bytes()).body:
        if isinstance(node, ast.ClassDef) and node.name == name:
            return ast.get_docstring(node) or ""
    return ""


def mounts_of(tables: Mapping[str, Mapping[str, Any]]) -> list[Mount]:
    """Return the mounts in the API's response, sorted by path."""
    mounts = []
    for prefix, table in (("", "secret"), (AUTH_PREFIX, "auth")):
        for path, entry in tables[table].items():
            kind = prefix + engine_key_of(entry["type"], entry.get("options"))
            mounts.append(Mount(prefix + path, kind, entry.get("description") or "", entry.get("accessor", "")))
    return sorted(mounts)


def mount_at(mounts: Iterable[Mount], path: str) -> Mount | None:
    """Return the mount that a path belongs to; mounts never contain each other."""
    return next((mount for mount in mounts if f"{path}/".startswith(mount.path)), None)
