"""Opens a Raft snapshot of Vault or OpenBao, and yields the records for the server in clear. Nothing is written to disk.

The *source* is the cluster that has saved the snapshot, and the *server* is the Conclave that imports it. The steps are:

snapshot = Snapshot(archive)                     checks the file, and finds the records with the keys
snapshot.unseal(ShareSeal(shares, threshold))    checks that the file is the source's own
snapshot.open_namespaces(shares_of)              asks for the shares of namespaces with their own seal
snapshot.header, snapshot.records()              reads the file again

An *area* is the records of one namespace, and is named by their prefix: "" for the root namespace, and `namespaces/UUID/` for
any other, at whatever depth. The tree is in the records `core/namespaces/UUID`, which each parent has for its children.
Those are encrypted, so the first pass only keeps them, and `open_namespaces` walks the tree afterwards.
"""

import os
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Annotated, Final

from msgspec import Meta, Struct

from conclave.core.seal.namespace_seals import wrapped_seal
from conclave.formats import import_stream
from conclave.formats.import_stream import Header, LeftOut, NamespaceKey
from conclave.migration.archive import Archive, sum_lines
from conclave.migration.errors import Unreadable, damaged
from conclave.migration.keys import KEYRING, ROOT_KEY, SEAL_CONFIG, Keyring, Seal, SealConfig, blob_of, parsed, required
from conclave.migration.selection import is_sent, unknown_feature
from conclave.migration.shares import ShareSeal
from conclave.storage.barrier.keyring import KEY_BYTES

KEPT_BYTES_MAX: Final = 32 << 20
"""Limit of the records about namespaces and keys, which stay in memory: about 30,000 namespaces."""
ENTRY_BYTES: Final = 200
AREA_BYTES: Final = 500
"""What Python needs for an entry, and for an area, besides their content."""
PROGRESS_RECORDS: Final = 1000

_AREAS: Final = "namespaces/"
_CHILDREN: Final = "core/namespaces/"
_CLUSTER: Final = "core/cluster/local/info"
_OPENBAO_MARKS: Final = ("core/root-key", "core/mounts/")
_KEPT: Final = (SEAL_CONFIG, ROOT_KEY, KEYRING, _CLUSTER, _CHILDREN)
"""The starts of the paths, within an area, whose records the first pass keeps in memory."""
# The next three are each the reason and the remedy of a `LeftOut`, an item of the import's report.
_SKIPPED: Final = (
    "-skip-namespace leaves out this namespace and those below it, so Conclave will not revoke their leases",
    "revoke them on the old server, and create again what you need",
)
_ORPHANED: Final = (
    "these records belong to no namespace",
    "nothing: clients of the old server cannot reach them either",
)
_UNKNOWN: Final = (
    "these records belong to a feature that Conclave does not know",
    "check that you do not rely on it, above all as a restriction",
)

SharesOf = Callable[[str, int], Sequence[bytes]]
"""Returns the shares for the path of a namespace and its threshold."""


class _Cluster(Struct, frozen=True):
    id: Annotated[str, Meta(max_length=128)] = ""


class _Namespace(Struct, frozen=True):
    id: str
    path: str
    tainted: bool = False  # the source was creating or deleting it
    manually_sealed: bool = False


class _Area(Struct):
    """What the first pass notes about the records of one namespace."""

    children: list[str] = []  # their uuids
    unknown_features: set[str] = set()


class Snapshot:
    """A checked snapshot. All methods raise `Unreadable` for a fault of the file or of the keys.

    Args:
        on_progress: is called now and then during the check.

    Attributes:
        seal_config: the source's seal.
        cluster_id: the source's, after `unseal`.
    """

    def __init__(self, archive: Archive, on_progress: Callable[[], None] = lambda: None) -> None:
        self._archive = archive
        self._kept: dict[str, bytes] = {}  # the records of `_KEPT`, as the file has them, by their whole paths
        self._areas: dict[str, _Area] = {}  # by their prefixes
        self._keyrings: dict[str, Keyring] = {}  # of each area that is sent
        self._dropped: set[str] = set()  # the path of the record `core/namespaces/UUID` of each skipped namespace
        self._namespace_keys: dict[str, NamespaceKey] = {}
        self._left_out: list[LeftOut] = []
        self._product = "vault"
        self._record_count = 0
        self._scan(on_progress)
        self.cluster_id = ""
        self.seal_config = parsed(required(self._kept, SEAL_CONFIG), SealConfig, SEAL_CONFIG)

    def _scan(self, on_progress: Callable[[], None]) -> None:
        kept_bytes = 0
        for path, value in self._archive.entries():
            area, inner = _split(path)
            self._record_count += 1
            if not self._record_count % PROGRESS_RECORDS:
                on_progress()
            if area not in self._areas or inner.startswith("core/"):
                kept_bytes += self._note(area, inner, value)
            if kept_bytes > KEPT_BYTES_MAX:
                raise Unreadable(f"the snapshot has more than {KEPT_BYTES_MAX >> 20} MiB of namespaces and keys")

    def _note(self, prefix: str, path: str, value: bytes) -> int:
        """Remember what a record tells about the keys and the namespaces; return the memory that this takes."""
        size_bytes = 0 if prefix in self._areas else len(prefix) + AREA_BYTES
        area = self._areas.setdefault(prefix, _Area())
        if path.startswith(_OPENBAO_MARKS):
            self._product = "openbao"
        if path.startswith(_CHILDREN):
            area.children.append(path.removeprefix(_CHILDREN))
        if path.startswith(_KEPT):
            self._kept[prefix + path] = value
            size_bytes += len(prefix + path) + len(value) + ENTRY_BYTES
        elif (feature := unknown_feature(path)) and feature not in area.unknown_features:
            area.unknown_features.add(feature)
            size_bytes += len(feature) + ENTRY_BYTES
        return size_bytes

    def unseal(self, seal: Seal) -> None:
        """Decrypt the keyring, and check the sealed checksums, which authenticate the whole file."""
        keyring = self._keyring(seal, "")
        sums = seal.open(blob_of(self._archive.sealed_sums))
        if sums is None or sum_lines(sums) != self._archive.sums:
            raise damaged("its sealed checksums do not match")
        self._keyrings[""] = keyring
        self.cluster_id = parsed(self._decrypted(keyring, _CLUSTER), _Cluster, _CLUSTER).id

    def open_namespaces(self, shares_of: SharesOf, skipped: Collection[str] = ()) -> set[str]:
        """Find the keyring of each namespace, parents first; return the paths of those that were found.

        Args:
            skipped: paths like "team/app/", which are left out with everything below them.
        """
        found: set[str] = set()
        # The prefix and the path of each namespace with a keyring, the root first. The loop appends the children, and so
        # visits them too.
        opened = [("", "")]
        unvisited = self._areas.keys() - {""}
        for prefix, path in opened:
            area = self._areas.get(prefix, _Area())
            self._left_out += [LeftOut(f"{path}sys/raw/{each}", *_UNKNOWN) for each in sorted(area.unknown_features)]
            for uuid in area.children:
                record = f"{prefix}{_CHILDREN}{uuid}"
                child = f"{_AREAS}{uuid}/"
                namespace = parsed(self._decrypted(self._keyrings[prefix], record), _Namespace, _CHILDREN)
                if child in self._keyrings or namespace.path in found or "/" in uuid:
                    raise damaged("its namespaces are not a tree")
                found.add(namespace.path)
                unvisited.discard(child)
                if namespace.path in skipped:
                    self._left_out.append(LeftOut(namespace.path, *_SKIPPED))
                    self._dropped.add(record)
                elif not namespace.tainted:  # the server reports a tainted one
                    self._keyrings[child] = self._keyring_of(namespace, child, self._keyrings[prefix], shares_of)
                    opened.append((child, namespace.path))
        # `opened` also has the root namespace, so it is longer exactly if every found namespace was opened. Only then is an
        # unvisited area an orphan. Otherwise, it may belong to a child of a namespace that is left out.
        if len(found) < len(opened):
            self._left_out += [LeftOut(f"sys/raw/{each}", *_ORPHANED) for each in sorted(unvisited)]
        return found

    def _keyring_of(self, namespace: _Namespace, area: str, parent: Keyring, shares_of: SharesOf) -> Keyring:
        """Return a namespace's keyring, which is its parent's unless it has its own seal.

        For a namespace with a seal, also generate the key that it will have in Conclave, for `header`. That key is wrapped
        so that the old shares still unseal the namespace.
        """
        if area + SEAL_CONFIG not in self._kept:
            return parent
        config = parsed(self._decrypted(parent, area + SEAL_CONFIG), SealConfig, SEAL_CONFIG)
        path = namespace.path
        if not config.has_shares:
            raise Unreadable(f'namespace {path} has seal "{config.type}"; leave it out with -skip-namespace={path}')
        seal = ShareSeal(shares_of(path, config.threshold), config.threshold, f"namespace {path}")
        keyring = self._keyring(seal, area)
        key = os.urandom(KEY_BYTES)
        wrapped_key = wrapped_seal(config.shares, config.threshold, seal.unseal_key, key).wrapped_key
        self._namespace_keys[namespace.id] = NamespaceKey(
            config.shares, config.threshold, wrapped_key, key, is_sealed=namespace.manually_sealed
        )
        return keyring

    def _keyring(self, seal: Seal, area: str) -> Keyring:
        root_keys = seal.open(blob_of(required(self._kept, area + ROOT_KEY)))
        if root_keys is None:
            raise Unreadable(seal.mismatch)
        return Keyring(root_keys, self._kept, area)

    def _decrypted(self, keyring: Keyring, path: str) -> bytes:
        return keyring.decrypt(path, required(self._kept, path))

    @property
    def header(self) -> Header:
        return Header(
            import_stream.VERSION,
            self._product,
            self.cluster_id,
            self._archive.index,
            self._record_count,
            namespace_keys=self._namespace_keys,
            left_out=tuple(self._left_out),
        )

    def records(self) -> Iterator[tuple[str, bytes]]:
        """Yield the records for the server, in order. If the file has changed since its check, the iteration raises."""
        for path, value in self._archive.entries():
            area, inner = _split(path)
            keyring = self._keyrings.get(area)
            if keyring is None:  # The area is left out.
                continue
            if is_sent(inner) and path not in self._dropped:
                yield path, keyring.decrypt(path, value)
            elif path == KEYRING:  # its keys open the old batch tokens, those of all namespaces
                yield path, keyring.encode()


def _split(path: str) -> tuple[str, str]:
    """Return the prefix of a record's namespace, which is empty for the root namespace, and the rest of its path."""
    if not path.startswith(_AREAS):
        return "", path
    end = path.find("/", len(_AREAS)) + 1
    return path[:end], path[end:]
