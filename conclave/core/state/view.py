"""The core's records for its built-in engines (`sys/`, `auth/token/`, cubbyhole), within one transaction.

An ordinary engine only gets a `Context`. The few that are part of the core also access its records: mounts, policies,
tokens, leases. Each kind has an *area*, a directory of the encrypted tree (`storage/barrier/tree.py`). All areas share the
request's transaction, so a change to several is one atomic step.

A `StateView` belongs to one namespace, and its areas lie below that namespace's directory. Code reaches another
namespace only explicitly, through `root`, `within`, `of` or `above`.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Final, override

from msgspec import Struct

from conclave.cluster.clock_steps import STEP_NS_MIN
from conclave.core.routing.engines import Engines
from conclave.core.routing.mounts import Mount
from conclave.core.routing.namespaces import ROOT_NAMESPACE, Namespace, NamespaceTable, namespace_id_in
from conclave.core.routing.router import Router
from conclave.core.state.namespace_view import NamespaceCipher, NamespaceRecords, SealableDirectory, keys_for
from conclave.core.state.token_buckets import BUCKETED_LEASE, BUCKETED_NAME
from conclave.sdk.engine import Engine
from conclave.sdk.engine.times import Times
from conclave.sdk.records import Records
from conclave.storage.barrier.cipher import ROOT, Barrier
from conclave.storage.barrier.tables import OrderedTable
from conclave.storage.barrier.tree import Directory
from conclave.storage.state.transaction import Transaction

AREA_CLUSTER: Final = "cluster"
AREA_MOUNTS: Final = "mounts"
AREA_POLICIES: Final = "policies"
AREA_TOKENS: Final = "tokens"
AREA_LEASES: Final = "leases"
AREA_PENDING_DELETIONS: Final = "doomed"  # data that is to be deleted in the background
AREA_AUDIT: Final = "audit"
AREA_AUDIT_CHAIN: Final = "audit-chain"
AREA_IDENTITY: Final = "identity"
AREA_QUOTAS: Final = "quotas"
AREA_LEASE_QUOTAS: Final = "lease-quotas"
AREA_SETTINGS: Final = "settings"
AREA_LOGICAL: Final = "logical"  # the data of all mounts, by the mount's id
TABLE_EXPIRY: Final = "expiry"
AREA_DISABLED_MOUNTS: Final = "closing-mounts"  # those with pending work in external systems
AREA_UNFINISHED_MOUNTS: Final = "unfinished-mounts"  # those that are being recovered from a snapshot
AREA_HELD: Final = "held-leases"  # for each token, the leases that are revoked with it
AREA_OVERDUE: Final = "overdue"  # leases and tokens to revoke once their namespace is unsealed
AREA_NAMESPACES: Final = "namespaces"
AREA_BUSY: Final = "busy-namespaces"  # those with background work
AREA_UNSEALED: Final = "unsealed-namespaces"  # for each, the fingerprint of its newest key
AREA_EVENTS: Final = "events"
OFFSETS: Final = "clock-offsets"

_BUCKETINGS: Final = {AREA_TOKENS: BUCKETED_NAME, AREA_LEASES: BUCKETED_LEASE}
"""In these areas, records that are created together get neighbouring storage keys (`token_buckets.py`)."""
SEALABLE_AREAS: Final = frozenset({AREA_HELD, AREA_IDENTITY, AREA_LEASES, AREA_POLICIES, AREA_TOKENS})
"""The areas that a namespace with a seal also encrypts with its own key (`namespace_view.py`)."""
NAMESPACE_AREAS: Final = SEALABLE_AREAS | {AREA_DISABLED_MOUNTS, AREA_PENDING_DELETIONS, AREA_MOUNTS, AREA_OVERDUE}
"""The areas of every namespace. The last four do not need its key, so that a sealed namespace can be deleted."""


def area_id(barrier: Barrier, name: str) -> bytes:
    """Return the 16-byte directory id of an area with the core's own records."""
    return barrier.area_ids[name]


class Limits:
    """The system's lifetimes, in seconds."""

    __slots__ = ("default_lease_ttl_seconds", "max_lease_ttl_seconds")

    def __init__(self, default_lease_ttl_seconds: int, max_lease_ttl_seconds: int) -> None:
        self.default_lease_ttl_seconds = default_lease_ttl_seconds
        self.max_lease_ttl_seconds = max_lease_ttl_seconds


class Offsets(Struct, array_like=True, frozen=True):
    """The record `OFFSETS`, which `system/lifecycle/clocks/dates.py` writes. New fields go last, with defaults."""

    changes: list[tuple[int, int]] = []


class StateView(Times):
    """The records of the root namespace within one transaction.

    Args:
        transaction: the request's; reading or writing.
        barrier: encrypts and decrypts.
        now_ns, ahead_ns: the cluster's time of the request, and how far that is ahead of the wall clock (`Times`).
        random: returns this many random bytes.
        limits: system-wide lifetimes.
        engines, methods: this node's secrets engines and auth methods.
        router_of: returns the router of the mounts as seen by the transaction.
        namespace_keys: the keys of unsealed namespaces that this node holds, by id.
    """

    __slots__ = (
        "ahead_ns",
        "barrier",
        "directories",
        "engines",
        "limits",
        "methods",
        "namespace",
        "namespace_keys",
        "now_ns",
        "random",
        "router_of",
        "transaction",
    )
    now_ns: int
    ahead_ns: int

    def __init__(
        self,
        transaction: Transaction,
        barrier: Barrier,
        now_ns: int,
        random: Callable[[int], bytes],
        limits: Limits,
        engines: Engines,
        methods: Engines,
        router_of: Callable[[StateView], Router],
        namespace_keys: Mapping[str, bytes],
        ahead_ns: int = 0,
    ) -> None:
        self.transaction = transaction
        self.barrier = barrier
        self.now_ns = now_ns
        self.ahead_ns = ahead_ns
        self.random = random
        self.limits = limits
        self.engines = engines
        self.methods = methods
        self.namespace = ROOT_NAMESPACE
        self.namespace_keys = namespace_keys
        self.router_of = router_of
        self.directories: dict[str, Records] = {}  # by the area's name, or the mount's id

    @property
    def offsets(self) -> list[tuple[int, int]]:
        """Each cluster's time at which `ahead_ns` has changed, with the new value; oldest first."""
        return (self.root.area(AREA_CLUSTER).recall(OFFSETS, Offsets) or Offsets()).changes

    @override
    def ahead_at(self, time_ns: int) -> int:
        # Return how far the cluster's time was ahead of the wall clock at `time_ns`, so that a stored time keeps its date.
        # With the changes [(100, 5), (200, 9)], that is 9 from the time 200 on, and 5 for all earlier times, even before 100.
        # If the clocks agree now, the earlier differences came from wrong clocks, and do not count.
        if not self.ahead_ns or time_ns >= self.now_ns:
            return self.ahead_ns
        changes = self.offsets
        if not changes:
            return self.ahead_ns
        newest_since_ns, newest_ahead_ns = changes[-1]
        # The record may lack the latest change, because release 0.4.0 recorded none. The present value then differs from the
        # newest recorded one by a second or more, and applies from the newest recorded change on.
        if time_ns >= newest_since_ns and abs(self.ahead_ns - newest_ahead_ns) >= STEP_NS_MIN:
            return self.ahead_ns
        for since_ns, ahead_ns in reversed(changes):
            if since_ns <= time_ns:
                return ahead_ns
        _, oldest_ahead_ns = changes[0]
        return oldest_ahead_ns

    def engines_of(self, mount: Mount) -> Engines:
        """Return the table in which a mount's `engine_key` is looked up."""
        return self.methods if mount.is_auth else self.engines

    def engine_of(self, mount: Mount) -> Engine | None:
        """Return the engine of a mount; None if this node cannot use it."""
        return self.engines_of(mount).find(mount.engine_key)

    def version_of(self, mount: Mount) -> str:
        """Return the version of a mount's engine; empty if this node does not have it."""
        return self.engines_of(mount).version_of(mount.engine_key)

    def is_loading(self, mount: Mount) -> bool:
        """Tell whether `load_engines` would wait for a mount."""
        return self.engines_of(mount).is_loading(mount.engine_key)

    async def load_engines(self, mounts: Iterable[Mount]) -> None:
        """Import the engines of some mounts in a thread, one after the other."""
        one_per_engine = {(each.is_auth, each.engine_key): each for each in mounts}
        for mount in one_per_engine.values():
            await self.engines_of(mount).load(mount.engine_key)

    def area(self, name: str) -> Records:
        """Return the directory of one area (`AREA_…`)."""
        records = self.directories.get(name)
        if records is None:
            records = self.directories[name] = Records(
                Directory(self.transaction, self.barrier, self.barrier.area_ids[name], _BUCKETINGS.get(name))
            )
        return records

    def mount_storage(self, uuid: str) -> Records:
        """Return the directory of a mount's own data, by the mount's id, so that moving a mount only moves its record."""
        records = self.directories.get(uuid)
        if records is None:
            directory_id = self.barrier.descend(ROOT, f"{AREA_LOGICAL}/{uuid}/")
            records = self.directories[uuid] = Records(Directory(self.transaction, self.barrier, directory_id))
        return records

    @property
    def router(self) -> Router:
        """The router, which finds the mount of a path or an accessor."""
        return self.router_of(self)

    @property
    def expiry(self) -> OrderedTable:
        """The table of the leases of all namespaces, ordered by expiry."""
        return OrderedTable(self.transaction, self.barrier, self.barrier.area_ids[TABLE_EXPIRY])

    @property
    def cipher(self) -> NamespaceCipher | None:
        """Encrypts with the namespace's key; None if it has none."""
        return None

    @property
    def is_sealed(self) -> bool:
        """Whether this node lacks the key of the namespace or of an ancestor."""
        return False

    def note_cleanup(self) -> None:
        """Mark the namespace as having background work; the root namespace is always examined."""
        if self.namespace.id:
            self.root.area(AREA_BUSY).put(self.namespace.id, b"")

    # -- other namespaces, in the same transaction --

    @property
    def root(self) -> StateView:
        """The records of the root namespace, which include those of the whole cluster."""
        return self

    @property
    def namespaces(self) -> NamespaceTable:
        """The tree of namespaces."""
        return NamespaceTable(self.root.area(AREA_NAMESPACES))

    def within(self, namespace: Namespace) -> StateView:
        """Return the records of a namespace; if it is sealed, reading or writing a value raises `Sealed`."""
        if not namespace.id:
            return self.root
        # `seal_ids` has the namespaces with a seal among its ancestors and itself. All of them must be unsealed in the state,
        # and this node must hold their keys. The keys of the last one encrypt the records.
        keys = None
        for seal_id in namespace.seal_ids:
            keys = keys_for(self.namespace_keys.get(seal_id, b""), self.root.area(AREA_UNSEALED).recall(seal_id, bytes))
            if keys is None:
                break
        return NamespaceView(self.root, namespace, keys)

    def of(self, namespace_id: str) -> StateView | None:
        """Return the records of a namespace by its id; None if it does not exist."""
        if namespace_id == self.namespace.id:
            return self
        namespace = self.namespaces.get(namespace_id)
        return None if namespace is None else self.within(namespace)

    def above(self, namespace_id: str) -> StateView:
        """Return the records of a namespace that is known to exist: this one, an ancestor, or that of a valid token."""
        found = self.of(namespace_id)
        assert found is not None, "a namespace outlives its children and its tokens"
        return found

    def view_of_id(self, text: str) -> StateView | None:
        """Return the records of the namespace in the suffix of a token or an id; None if it does not exist."""
        return self.of(namespace_id_in(text))


class NamespaceView(StateView):
    """The records of a namespace below the root.

    Args:
        key: all keys of the nearest seal, concatenated; None if there is no seal, or the namespace is sealed.
    """

    __slots__ = ("_key", "_root")

    def __init__(self, root: StateView, namespace: Namespace, key: bytes | None) -> None:
        super().__init__(
            root.transaction,
            root.barrier,
            root.now_ns,
            root.random,
            root.limits,
            root.engines,
            root.methods,
            root.router_of,
            root.namespace_keys,
            root.ahead_ns,
        )
        self.namespace = namespace
        self._root = root
        self._key = key

    @override
    def area(self, name: str) -> Records:
        """Return the directory of one of `NAMESPACE_AREAS`."""
        records = self.directories.get(name)
        if records is None:
            assert name in NAMESPACE_AREAS, "other areas exist in the root namespace only"
            cipher = self.cipher if name in SEALABLE_AREAS else None
            directory = self._directory(f"namespace/{self.namespace.uuid}/{name}/", cipher, _BUCKETINGS.get(name))
            # With this function, the area finds the area of the same name in an ancestor, by the ancestor's id.
            above = partial(_area_above, self._root, name)
            records = self.directories[name] = NamespaceRecords(directory, self.namespace.id, above)
        return records

    @override
    def mount_storage(self, uuid: str) -> Records:
        """Return the directory of a mount's own data, which stays in its place when the mount changes namespaces."""
        return Records(self._directory(f"{AREA_LOGICAL}/{uuid}/", self.cipher))

    def _directory(
        self, path: str, cipher: NamespaceCipher | None, bucketing: re.Pattern[str] | None = None
    ) -> Directory:
        directory_id = self.barrier.descend(ROOT, path)
        if cipher is None:
            return Directory(self.transaction, self.barrier, directory_id, bucketing)
        return SealableDirectory(self.transaction, self.barrier, directory_id, cipher, bucketing)

    @property
    @override
    def cipher(self) -> NamespaceCipher | None:
        seal_ids = self.namespace.seal_ids
        # A view can outlast a rotation of the namespace's key. So the cipher also gets a function that returns the node's
        # present keys, for values under a key that is newer than `_key`.
        return NamespaceCipher(self._key, partial(self.namespace_keys.get, seal_ids[-1])) if seal_ids else None

    @property
    @override
    def is_sealed(self) -> bool:
        return self._key is None and bool(self.namespace.seal_ids)

    @property
    @override
    def root(self) -> StateView:
        return self._root


def _area_above(root: StateView, name: str, namespace_id: str) -> Records:
    return root.above(namespace_id).area(name)
