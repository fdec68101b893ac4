"""A secret with its history, as an export file has it, and its place on a server. Pure."""

from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, ClassVar, Final, NamedTuple

from conclave.formats.durations import parse_seconds
from conclave.formats.timestamps import parse_deadline
from conclave.formats.typed_json import Raw

NO_DATA: Final = b""
"""Data is the unchanged text of a JSON value (`Raw`), so real data is never empty."""


@dataclass
class Version:
    """One version. It has no data if it is deleted or destroyed."""

    omits_defaults: ClassVar[bool] = True  # `formats/typed_json.py` then writes no field that has its default value.

    version: int
    created_time: str = ""
    deletion_time: str = ""  # may be in the future
    destroyed: bool = False
    data: Raw = NO_DATA

    @property
    def deletion_seconds(self) -> float:
        """The time of its deletion since 1970; infinite if there is none."""
        return datetime.fromisoformat(self.deletion_time).timestamp() if self.deletion_time else float("inf")

    @property
    def is_deleted(self) -> bool:
        """Whether it is deleted but not destroyed, so that it can be undeleted."""
        return not (self.destroyed or self.data)


@dataclass
class Metadata:
    """The settings of a secret, with the names of the API.

    Only Conclave has the last four, the *upkeep* settings. If one of them is None, a write leaves it as it is on the server.
    """

    max_versions: int = 0
    cas_required: bool = False
    delete_version_after: str = "0s"
    metadata_cas_required: bool = False
    custom_metadata: dict[str, str] = field(default_factory=dict)
    owner: str | None = None
    expire_time: str | None = None
    rotation_period: str | None = None
    generate: dict[str, str] | None = None

    def comparable(self) -> tuple[Any, ...]:
        """Return the settings that can be compared between any two servers. Vault has no `metadata_cas_required`."""
        return self.max_versions, self.cas_required, parse_seconds(self.delete_version_after), self.custom_metadata

    def upkeep(self) -> dict[str, object]:
        """Return the upkeep settings that are set. Times are parsed, so that two spellings of one time compare as equal.

        Raises:
            ValueError: a deadline is invalid.
        """
        fields = {
            "owner": self.owner,
            "expire_time": self.expire_time and parse_deadline(self.expire_time),
            "rotation_period": self.rotation_period and parse_seconds(self.rotation_period),
            "generate": self.generate,
        }
        return {name: value for name, value in fields.items() if value}


@dataclass
class Secret:
    """A secret with `data` alone, or a versioned one with `metadata` and consecutive `versions`, oldest first."""

    omits_defaults: ClassVar[bool] = True

    path: str  # below the `Folder` that is copied; "" for the secret that has the folder's own path
    data: Raw = NO_DATA
    metadata: Metadata | None = None
    versions: list[Version] = field(default_factory=list)

    @property
    def current_version(self) -> int:
        return self.versions[-1].version if self.versions else 0

    @property
    def current_data(self) -> Raw:
        """The data that a read returns; empty if there is none."""
        return self.versions[-1].data if self.versions else self.data

    def without_history(self) -> Secret:
        return Secret(self.path, self.current_data)


class Folder(NamedTuple):
    """A folder on a server. For "secret/team/app", `mount` is "secret" and `key` is "team/app", without outer slashes.

    The argument `path` of its methods is a `Secret.path`: relative to this folder.
    """

    mount: str
    key: str
    is_versioned: bool

    def shown(self, path: str) -> str:
        """Return a secret's path as users write it."""
        return "/".join(part for part in (self.mount, self.key, path) if part)

    def contains(self, shown: str) -> bool:
        """Tell whether a path, as users write it, is at or below this one."""
        return f"{shown}/".startswith(f"{self.shown('')}/")

    def api_path(self, family: str, path: str) -> str:
        """Return a secret's path in the API; `family` is the segment after a versioned mount, such as "data"."""
        parts = (self.mount, family, self.key, path) if self.is_versioned else (self.mount, self.key, path)
        return "/".join(part for part in parts if part)


def is_addressable(path: str) -> bool:
    """Tell whether a URL can name this relative path. Servers would resolve empty and dot segments to another path."""
    return {"", ".", ".."}.isdisjoint(path.split("/"))
