"""The mounts that a token sees, from `sys/internal/ui/mounts`, and the declarations of their engines."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from conclave import engines, methods
from conclave.core.routing.mounts import SYSTEM_PATH, engine_key_of
from conclave.sdk.engine import Engine
from conclave.sdk.names import AUTH_PREFIX
from conclave.system.routes import System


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
        """The class with its declarations; None if only a newer node has it."""
        if self.path == SYSTEM_PATH:
            return System
        return (methods.REGISTRY if self.is_auth else engines.REGISTRY).get(self.kind.removeprefix(AUTH_PREFIX))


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
