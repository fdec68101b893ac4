"""Namespaces: their records, and the tree that they form.

Tokens, accessors and the ids of leases and identities end with a dot and the id of their namespace, so one lookup finds
their records. Those of the root namespace have no suffix, and the root namespace has no record.

A listener must know which request headers to keep, and whether client certificates are needed, without reading the mounts of
all namespaces. So the area `namespaces`, the core's directory for these records, also has a summary of those mounts:

    id/<id>                                  the record of a namespace
    child/<parent's id>/<name>               the id of a child
    mount-headers/<mount uuid>               the request headers that one mount passes to its engine
    headers                                  the *shared record*: all those headers, each with the number of its mounts
    all-headers/<mount uuid>                 marks a mount whose headers did not fit into the shared record
    certificates/<mount uuid>                marks a mount that reads client certificates
    rekey-results/<id>, share-backups/<id>   kept after a change of a namespace's key shares

Source: OpenBao's page "Namespaces"; messages recorded from a real server. Why: docs/internals/adr/0019-namespaces.md.
"""

from collections import Counter
from collections.abc import AsyncIterator, Iterable, Iterator
from heapq import heappop, heappush
from typing import Any, Final

from msgspec import Struct

from conclave.crypto.primitives import hash_text
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.listing import names_in
from conclave.sdk.messages import ALL_HEADERS
from conclave.sdk.names import ROOT_NAME
from conclave.sdk.records import Records

ID_CHARACTERS: Final = 6
DEPTH_MAX: Final = 16
"""Levels below the root namespace; each request checks all levels above its own."""
NAME_CHARACTERS_MAX: Final = 128
HEADERS_MAX: Final = 1024
"""Limit of the request headers that one mount in a namespace passes on, and also of the names in the shared record.

A mount whose names no longer fit into the shared record is not rejected, because one namespace could then use up the space
of all others. It gets a mark in `all-headers/` instead. While any such mark exists, listeners keep all headers.
"""
HEADER_CHARACTERS_MAX: Final = 128
PIECE_NAMES: Final = 64
"""Children read at once."""
RESERVED_NAMES: Final = frozenset({ROOT_NAME, "api-lock", "audit", "auth", "cubbyhole", "identity", "sys"})
REKEY_RESULTS: Final = "rekey-results/"
SHARE_BACKUPS: Final = "share-backups/"

_HEADERS: Final = "headers"
_MOUNT_HEADERS: Final = "mount-headers/"
_ALL_HEADERS: Final = "all-headers/"
_CERTIFICATES: Final = "certificates/"
_DOT: Final = slice(-ID_CHARACTERS - 1, -ID_CHARACTERS)  # the place of the dot in a text that ends with ".<id>"


class NamespaceSeal(Struct, array_like=True, frozen=True):
    """The seal of a namespace with its own key. New fields go last, with defaults."""

    shares: int
    threshold: int
    wrapped_key: bytes  # opened by the combined shares
    public_key: bytes = b""  # of the unseal key, wrapped; after an upgrade or an import, the next unsealing adds it
    term: int = 0  # the barrier's key term when the newest key was generated
    # The other fields are set from the first rotation of the namespace's key on.
    fingerprint: bytes = b""
    predecessors: tuple[bytes, ...] = ()  # hashes of the earlier seals
    rotated_ns: int = 0
    has_old_values: bool = False  # some may still be encrypted with an earlier key


class Namespace(Struct, array_like=True, frozen=True):
    """A stored namespace. New fields go last, with defaults."""

    id: str  # empty for the root namespace
    uuid: str
    path: str  # from the root namespace: "team/app/"
    ancestors: tuple[str, ...] = ()  # their ids, from the root namespace to the parent
    # The ids of the namespaces with a `seal` among its ancestors and itself. The key of the last one encrypts its data.
    seal_ids: tuple[str, ...] = ()
    metadata: dict[str, str] = {}
    seal: NamespaceSeal | None = None
    lock: str = ""  # hash of the unlock key, while it is locked
    is_deleting: bool = False
    is_abandoned: bool = False  # it is being deleted without its key
    created_ns: int = 0

    @property
    def name(self) -> str:
        """The last segment of its path."""
        return self.path[:-1].rpartition("/")[2]

    @property
    def shown_id(self) -> str:
        """Its id in responses and logs."""
        return self.id or ROOT_NAME

    def is_within(self, namespace_id: str) -> bool:
        """Whether it is that namespace, or below it."""
        return namespace_id == self.id or namespace_id in self.ancestors

    def describe(self) -> dict[str, Any]:
        """Return its description for sys/namespaces."""
        return {
            "custom_metadata": self.metadata,
            "id": self.id,
            "locked": bool(self.lock),
            "path": self.path,
            "tainted": self.is_deleting,
            "uuid": self.uuid,
        }


ROOT_NAMESPACE: Final = Namespace(id="", uuid="", path="")


class _Headers(Struct, array_like=True, frozen=True):
    names: frozenset[str] = frozenset()
    mounts: dict[str, int] = {}  # in the shared record: the number of mounts that pass each one on


class NamespaceTable:
    """All namespaces, in one directory."""

    __slots__ = ("_storage",)

    def __init__(self, storage: Records) -> None:
        self._storage = storage

    def get(self, namespace_id: str) -> Namespace | None:
        """Return a namespace by its id; None if it does not exist."""
        return self._storage.recall(f"id/{namespace_id}", Namespace) if namespace_id else ROOT_NAMESPACE

    def child(self, parent: Namespace, name: str) -> Namespace | None:
        """Return the child with a name of one segment; None if it does not exist."""
        if not name or name in RESERVED_NAMES:
            return None
        child_id = self._storage.recall(_children_of(parent.id) + name, bytes)
        return None if child_id is None else self.get(child_id.decode())

    def children(self, parent: Namespace) -> Iterator[Namespace]:
        """Yield the children, unordered; they are read in pieces."""
        cursor = b""
        while True:
            names, cursor = self._storage.directory.list_piece(_children_of(parent.id), cursor, limit=PIECE_NAMES)
            yield from filter(None, (self.child(parent, name) for name in names))
            if not cursor:
                return

    async def sorted_children(self, parent: Namespace, after: str = "") -> AsyncIterator[Namespace]:
        """Iterate in steps over the children in the order of their paths, starting after a path such as "team/"."""
        async for path in self._sorted_paths(parent, after):
            if child := self.child(parent, path.removesuffix("/")):
                yield child

    async def _sorted_paths(self, parent: Namespace, after: str) -> AsyncIterator[str]:
        # Storage lists names, and a path is a name with a slash. Their orders differ, because "-" sorts before "/":
        #
        #     names   a, a-b, b
        #     paths   a-b/, a/, b/
        #
        # So each path waits in a heap until the listing reaches a greater name: "a/" is yielded when "b" arrives.
        #
        # With `after` = "a-b/", the listing skips the name "a", although its path is still to come. That can only happen to
        # a prefix of `after`. So the heap starts with those prefixes, and the caller drops the ones that do not exist.
        after_name = after.partition("/")[0][:NAME_CHARACTERS_MAX]
        prefix_paths = [after_name[:length] + "/" for length in range(1, len(after_name) + 1)]
        waiting = sorted(path for path in prefix_paths if path > after)
        async for name in names_in(self._storage, _children_of(parent.id), after=after):
            while waiting and waiting[0] < name:
                yield heappop(waiting)
            heappush(waiting, name + "/")
        for path in sorted(waiting):
            yield path

    def descendants(self, parent: Namespace) -> Iterator[Namespace]:
        """Yield all namespaces below one, unordered."""
        for child in self.children(parent):
            yield child
            yield from self.descendants(child)

    def has_children(self, parent: Namespace) -> bool:
        """Whether there are namespaces below one."""
        return self._storage.exists(_children_of(parent.id))

    def descend(self, start: Namespace, path: str) -> tuple[Namespace, str]:
        """Follow the leading segments of a path that name namespaces; return the last one, and the rest of the path."""
        while True:
            name, slash, rest = path.partition("/")
            child = self.child(start, name) if slash else None
            if child is None:
                return start, path
            start = child
            path = rest

    def lineage(self, namespace: Namespace) -> list[Namespace]:
        """Return the ancestors below the root namespace, from the top, and then the namespace itself."""
        return [*filter(None, map(self.get, namespace.ancestors[1:])), namespace]

    def put(self, namespace: Namespace) -> None:
        """Store a new or changed namespace."""
        self._storage.put(f"id/{namespace.id}", namespace)
        self._storage.put(_children_of(namespace.ancestors[-1]) + namespace.name, namespace.id.encode())

    def remove(self, namespace: Namespace) -> None:
        """Remove the record of an empty namespace."""
        for directory in ("id/", REKEY_RESULTS, SHARE_BACKUPS):
            self._storage.delete(directory + namespace.id)
        self._storage.delete(_children_of(namespace.ancestors[-1]) + namespace.name)

    @property
    def wants_certificates(self) -> bool:
        """Whether a mount in some namespace reads client certificates."""
        return self._storage.exists(_CERTIFICATES)

    def note_certificates(self, mount_uuid: str, *, are_wanted: bool) -> None:
        """Record whether a mount reads client certificates."""
        if are_wanted:
            self._storage.put(_CERTIFICATES + mount_uuid, b"")
        else:
            self._storage.delete(_CERTIFICATES + mount_uuid)

    def passed_headers(self) -> frozenset[str]:
        """Return the request headers that listeners keep for mounts in namespaces; each mount gets only its own."""
        if self._storage.exists(_ALL_HEADERS):
            return frozenset({ALL_HEADERS})
        return (self._storage.recall(_HEADERS, _Headers) or _Headers()).names

    def pass_headers(self, mount_uuid: str, names: Iterable[str]) -> None:
        """Replace the headers of one mount.

        Raises:
            InvalidRequest: there are too many, or one is too long.
        """
        path = _MOUNT_HEADERS + mount_uuid
        wanted = frozenset(name.lower() for name in names)
        if len(wanted) > HEADERS_MAX or any(len(name) > HEADER_CHARACTERS_MAX for name in wanted):
            raise InvalidRequest(
                f"a mount in a namespace can pass on {HEADERS_MAX} different headers, "
                f"with names of {HEADER_CHARACTERS_MAX} characters"
            )
        self._storage.delete(_ALL_HEADERS + mount_uuid)
        previous = (self._storage.get(path, _Headers) or _Headers()).names
        if wanted == previous:
            return
        before = self._storage.get(_HEADERS, _Headers) or _Headers()
        # A name in the shared record that lacks a count stands for one mount.
        counts_before = Counter(dict.fromkeys(before.names, 1) | before.mounts)
        others = counts_before - Counter(previous)  # for each header, the number of other mounts that pass it on
        if len(others.keys() | wanted) > HEADERS_MAX:  # The shared record is full; see `HEADERS_MAX`.
            self._storage.put(_ALL_HEADERS + mount_uuid, b"")
            wanted = frozenset()
        mounts = others + Counter(wanted)
        self._storage.put(_HEADERS, _Headers(names=frozenset(mounts), mounts=dict(mounts)))
        if wanted:
            self._storage.put(path, _Headers(wanted))
        else:
            self._storage.delete(path)


def _children_of(parent_id: str) -> str:
    return f"child/{parent_id or ROOT_NAME}/"


def qualified(text: str, namespace_id: str) -> str:
    """Return a token or an id with the suffix of its namespace."""
    return f"{text}.{namespace_id}" if namespace_id else text


def namespace_id_in(text: str) -> str:
    """Return the id in the suffix of a token or another id; empty for the root namespace."""
    return text[-ID_CHARACTERS:] if text[_DOT] == "." and text[-ID_CHARACTERS:].isalnum() else ""


def lock_of(unlock_key: str) -> str:
    """Return the stored form of the key that unlocks a namespace."""
    return hash_text(unlock_key, "conclave-ns-lock")


def check_name(name: str) -> None:
    """Check the name of a new namespace.

    Raises:
        InvalidRequest: it is reserved, too long, or has a character with a meaning in headers or policies.
    """
    if name in RESERVED_NAMES:
        raise InvalidRequest(f'"{name}/" is a reserved path and cannot be used as a namespace name')
    if len(name) > NAME_CHARACTERS_MAX:
        raise InvalidRequest(f"a namespace name has at most {NAME_CHARACTERS_MAX} characters")
    if any(character in "*+{}" or character.isspace() for character in name):
        raise InvalidRequest("a namespace name cannot contain spaces, braces, * or +")
