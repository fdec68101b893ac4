"""Completes paths of the versioned key/value engine, so that `secret/app` means `secret/data/app`."""

from collections.abc import Mapping
from typing import Any, NamedTuple


class Mount(NamedTuple):
    """The mount of a path; the default stands for an unknown one."""

    path: str = ""
    is_kv: bool = False
    is_versioned: bool = False

    @classmethod
    def of(cls, response: Mapping[str, Any]) -> "Mount":
        """Read the response of sys/internal/ui/mounts/PATH."""
        data = response.get("data") or {}
        is_kv = data.get("type") in ("kv", "generic")
        return cls(data.get("path", ""), is_kv, is_kv and (data.get("options") or {}).get("version") == "2")

    def data_path(self, path: str) -> str:
        """Return the path that reads or writes a secret."""
        return self._completed(path, "data/", ("data/", "metadata/", "subkeys/"))

    def list_path(self, path: str) -> str:
        """Return the path that lists a directory."""
        return self._completed(path, "metadata/", ("metadata/",), end="/")

    def _completed(self, path: str, section: str, complete: tuple[str, ...], end: str = "") -> str:
        if not self.is_versioned:
            return path
        namespace, mount, rest = f"/{path}/".partition(f"/{self.path}")
        if not mount or (rest.removesuffix("/") + end).startswith(complete):
            return path
        return (namespace + mount + section + rest).strip("/")
