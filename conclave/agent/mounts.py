"""What the agent works out from the mount of a path: the complete path, and the events that concern it.

The *section* of a path is the segment after its mount, such as `data` or `metadata`. Users may omit it for the versioned
key/value engine, so `secret/app` is *completed* to `secret/data/app`.

The agent subscribes to the server's events, to learn when something that it has read changes. A `Subject` says which events
concern one read. A secret can change through several sections, so subjects and the names of events have `+` in that
place: a read of `secret/data/app` has the pattern `secret/+/app`, which also matches an event at `secret/destroy/app`.
"""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from conclave.client.responses import mount_in

STATIC_SECTIONS: Final = ("static-cred", "static-creds")
"""Where engines have credentials that a read does not change."""


class Subject(NamedTuple):
    """Something whose changes have events.

    Attributes:
        patterns: of the events' paths. `+` stands for a section such as `data`, and a last `*` for the rest of a name.
        is_nested: whether it may be in a namespace below that of the agent. Then equal paths in other namespaces count too,
            which only costs a read.
    """

    patterns: tuple[str, ...]
    is_nested: bool = False

    def covers(self, name: str) -> bool:
        """Tell whether an event belongs to this subject. Its `name` is its path, with `+` as the section."""
        return any(name.startswith(each[:-1]) if each.endswith("*") else name == each for each in self.patterns)

    def includes(self, other: Subject) -> bool:
        """Tell whether every event of another subject also belongs to this one."""
        return (self.is_nested or not other.is_nested) and all(map(self.covers, other.patterns))


EVERYTHING: Final = Subject(("*",), is_nested=True)


class Mount(NamedTuple):
    """The mount of a path; the default stands for an unknown one."""

    path: str = ""
    is_kv: bool = False
    is_versioned: bool = False

    @classmethod
    def of(cls, response: Mapping[str, Any], path: str = "") -> Mount:
        """Read the response of sys/internal/ui/mounts/PATH."""
        data = response.get("data") or {}
        is_kv = data.get("type") in ("kv", "generic")
        is_versioned = is_kv and (data.get("options") or {}).get("version") == "2"
        return cls(mount_in(path, data.get("path", "")), is_kv, is_versioned)

    def data_path(self, path: str) -> str:
        """Return the path that reads or writes a secret."""
        return self._completed(path, "data/", complete=("data/", "metadata/", "subkeys/"))

    def list_path(self, path: str) -> str:
        """Return the path that lists a directory."""
        return self._completed(path, "metadata/", complete=("metadata/",), end="/")

    def subject(self, path: str, *, is_list: bool = False) -> Subject | None:
        """Return the subject of a complete path; None unless it is that of key/value secrets or a static credential."""
        rest = self._below(path)
        section, _, name = rest.partition("/")
        is_static_credential = section in STATIC_SECTIONS and not is_list
        if not self.path or not (self.is_kv or is_static_credential):
            return None
        has_sections = self.is_versioned or not self.is_kv
        if has_sections:
            rest = f"+/{name}"
        pattern = (self.path + rest).rstrip("/")
        if is_list:
            pattern += "/*"
        # The mount "a/b/" may really be the mount "b/" of the namespace "a/", whose events say "b/". So there is a pattern
        # for each number of leading segments that may be namespaces: "a/b/+/app" and "b/+/app".
        depth = self.path.count("/")
        patterns = tuple(pattern.split("/", skipped)[-1] for skipped in range(depth))
        return Subject(patterns, is_nested=depth > 1)

    def is_secret(self, path: str) -> bool:
        """Tell whether a complete path reads the values of a key/value secret."""
        return self.is_kv and (not self.is_versioned or self._below(path).startswith("data/"))

    def _below(self, path: str) -> str:
        # The part after the mount: "data/app" of "team/secret/data/app". The added slashes let only whole segments match.
        _namespace, _mount, rest = f"/{path}/".partition(f"/{self.path}")
        return rest.strip("/")

    def _completed(self, path: str, section: str, complete: tuple[str, ...], end: str = "") -> str:
        """Insert `section` after a versioned mount, unless the path already continues with one of `complete`.

        With `end="/"`, a bare section such as `secret/metadata` counts as complete. Without it, that names a secret.
        """
        if not self.is_versioned:
            return path
        namespace, mount, rest = f"/{path}/".partition(f"/{self.path}")
        if not mount or (rest.removesuffix("/") + end).startswith(complete):
            return path
        return (namespace + mount + section + rest).strip("/")
