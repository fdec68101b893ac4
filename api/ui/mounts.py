"""The mounts that a token sees, from `sys/internal/ui/mounts`, and the declarations of their engines."""

import ast
from collections.abc import Iterable, Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

from conclave import engines, methods
from conclave.core.routing.mounts import SYSTEM_PATH, engine_key_of
from conclave.sdk.engine import Engine
from conclave.sdk.names import AUTH_PREFIX
from conclave.sdk.registry import NotLoaded, Registry
from conclave.system.routes.whole import System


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


def summaries(registry: Registry[Engine]) -> dict[str, str]:
    """Return one line about each type, without importing any. It reads source files, so call it in a thread."""
    found = {}
    for name in list(registry):
        entry, point = registry.peek(name), registry.plugins.get(name)
        if point is not None:
            found[name] = f"A plugin of {point.package} {point.version}."
        else:
            found[name] = (_docstring(entry) if isinstance(entry, str) else entry.__doc__ or "").partition("\n")[0]
    return found


@cache
def _docstring(reference: str) -> str:
    """Return the docstring of a built-in class from its source."""
    module, _, name = reference.partition(":")
    path = Path(engines.__file__).parents[2].joinpath(*module.split("."))
    source = (path / "__init__.py" if path.is_dir() else path.with_suffix(".py")).read_bytes()
    classes = (node for node in ast.parse(source).body if isinstance(node, ast.ClassDef) and node.name == name)
    return next((ast.get_docstring(node) or "" for node in classes), "")


def mounts_of(tables: Mapping[str, Mapping[str, Any]]) -> list[Mount]:
    """Return the mounts in the API's response, sorted by path."""
    return sorted(
        Mount(
            prefix + path,
            prefix + engine_key_of(each["type"], each.get("options")),
            each.get("description") or "",
            each.get("accessor", ""),
        )
        for prefix, table in (("", "secret"), (AUTH_PREFIX, "auth"))
        for path, each in tables[table].items()
    )


def mount_at(mounts: Iterable[Mount], path: str) -> Mount | None:
    """Return the mount that a path belongs to; mounts never contain each other."""
    return next((mount for mount in mounts if f"{path}/".startswith(mount.path)), None)


def subject_of(mounts: Sequence[Mount], path: str) -> Mount | None:
    """Return the mount that a page is about: the one that it tunes, or else the one that its path belongs to."""
    return next((mount for mount in mounts if mount.tuning_path == path), None) or mount_at(mounts, path)
