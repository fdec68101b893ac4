"""What each person did and whether it worked, and which values they know."""

import re
from dataclasses import dataclass, field
from typing import NamedTuple

OK, DENIED, NOT_FOUND = "ok", "denied", "not-found"
EFFECTS = ("read", "update", "delete", "list")
OPENS_PAGES = "opens the pages"
PASSWORD = re.compile(r"pw[0-9a-f]{16}")


@dataclass(eq=False)
class Mount:
    """A kv mount, with all paths that it has had."""

    paths: list[str]
    is_versioned: bool

    @property
    def path(self):
        return self.paths[-1]


@dataclass
class Version:
    data: dict[str, str]
    state: str = "live"


@dataclass(eq=False)
class Secret:
    """A name in a kv mount. That of a folder ends in a slash."""

    mount: Mount
    name: str
    versions: list[Version] = field(default_factory=list)
    last_data: dict[str, str] = field(default_factory=dict)  # It outlasts a deletion, because it is still in use.
    was_deleted: bool = False
    origin: Secret | None = None  # before `kv move`
    moved_to: list[Secret] = field(default_factory=list)

    def __str__(self):
        return f"{self.mount.path}/{self.name}"

    @property
    def folder(self):
        return self.name.partition("/")[0]

    @property
    def is_live(self):
        return bool(self.versions) and self.versions[-1].state == "live"

    def route(self, section="data", mount_path=""):
        return f"{mount_path or self.mount.path}/{f'{section}/' * self.mount.is_versioned}{self.name}"

    def store(self, data):
        self.versions = [*(self.versions if self.mount.is_versioned else ()), Version(data)]
        self.last_data = data

    def remove(self):
        self.versions, self.was_deleted = [], True

    def passwords_in_use(self):
        return passwords_in(self.last_data).union(*(each.passwords_in_use() for each in self.moved_to))


@dataclass(eq=False)
class Record:
    """An object outside kv."""

    kind: str
    name: str
    paths: list[str]  # Each names it in a question.
    writes: list[tuple[str, dict[str, str]]]  # the path and the body of each way to change or use it

    def __str__(self):
        return self.paths[0]


@dataclass(eq=False)
class Person:
    """One entity. Another entity of the same human is its `twin`."""

    logins: list[str]  # as MOUNT/NAME
    entity_id: str = ""
    twin: Person | None = None
    tokens: list[str] = field(default_factory=list)
    rights: dict[tuple[Mount, str], set[str]] = field(default_factory=dict)  # by folder
    seen: dict[Secret, set[str]] = field(default_factory=dict)
    perhaps_seen: dict[Secret, set[str]] = field(default_factory=dict)  # also what a tool may have read for them
    serials: set[str] = field(default_factory=set)

    def __str__(self):
        return self.logins[0]

    @property
    def names(self):
        return [each.partition("/")[2] for each in self.logins]

    @property
    def group(self):
        """The name of their policy, and of the group that may give it to them."""
        return f"of-{self.names[0].replace('@', '-')}"

    def is_stranger_to(self, mount):
        return not any(rights for (each, _), rights in self.rights.items() if each is mount)

    def see(self, secret, data):
        self.seen.setdefault(secret, set()).update(passwords_in(data))
        self.perhaps_see(secret, data)

    def perhaps_see(self, secret, data):
        self.perhaps_seen.setdefault(secret, set()).update(passwords_in(data))


class Fact(NamedTuple):
    """Something that has happened to an object."""

    target: Secret | Record
    effect: str  # empty if a tool with several steps was refused at one of them
    outcome: str
    route: str = ""  # outside kv, the path that was used


@dataclass(eq=False)
class Entry:
    """One action."""

    person: Person
    text: str
    mount_paths: dict[Mount, str] = field(default_factory=dict)
    facts: list[Fact] = field(default_factory=list)
    possible: list[Fact] = field(default_factory=list)  # the other steps that a tool may take
    stops_at_mount: bool = False  # The tool may not look up the mount, and so never sends its operation.
    names_only_mount: bool = False  # With `-mount`, it does not send the secret's name either.

    def __str__(self):
        return f"{self.person} {self.text}"


def passwords_in(data):
    return set(PASSWORD.findall(str(data)))
