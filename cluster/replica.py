"""The interface between the core and consensus: everything that other packages may use of a cluster.

A `Replica` orders opaque entries. Its owner provides a `StateMachine`, which receives every committed entry, in order,
exactly once, on the event loop. Raft (`node/`) and external stores (`external/`) implement `Replica`, so it is kept narrow:
propose, read_barrier, role, leader. `Peers` and `Membership` are for the cluster's own operations (forwarding, join,
remove-peer).

A *detached* node belongs to no cluster yet. An *incarnation* is the random id of a node's data directory. The *authority* is
the cluster's own CA, which signs the certificates of its members. An *announcement* is a node's report about itself to its
peers; it is the source of most fields of `Peer`.

Every method is called on the event loop; nothing here blocks.
"""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from enum import Enum
from typing import Protocol

from msgspec import Struct

from conclave.cluster.clocks import Clocks
from conclave.cluster.health import Condition, Health, fault_of
from conclave.storage.errors import StorageError

StateCheck = Callable[[], Awaitable[None]]
"""Raises an exception if a copy of the state must not be used."""


class NodeState(Enum):
    """This node's role in the cluster, as far as the core needs it."""

    DETACHED = "detached"  # no identity yet: neither initialised nor joined
    FOLLOWER = "follower"
    LEADER = "leader"  # everything committed before this term has been applied
    REMOVED = "removed"


class ArchiveStatus(Struct, array_like=True, frozen=True):
    """An archive, which is a continuous backup, as the active node announces it. Sent: new fields go last."""

    name: str
    state: str = "running"
    newest_seconds: int = 0  # the last time that it can restore
    # The checksum of the last segment (a batch of archived writes) that is known to be genuine. After a rotation has started
    # a new epoch (`storage/barrier/keyring.py`), the old keys no longer prove that a segment is genuine. So the next active
    # node recognises that segment by this checksum.
    known_checksum: bytes = b""


class SnapshotStatus(Struct, array_like=True, frozen=True):
    """The snapshot files that one node has saved. Times are seconds since 1970; 0: never. Sent: new fields go last."""

    downloaded_seconds: int = 0  # the last complete download since the node's start
    scheduled_seconds: int = 0  # the newest file of its schedule
    interval_seconds: float = 0.0  # 0: it has no schedule
    is_failing: bool = False  # the last scheduled attempt has failed
    archived_index: int = 0  # no archive needs the entries up to this one any more
    archives: tuple[ArchiveStatus, ...] = ()
    is_confirmed_primary: bool = False  # it leads a DR primary, and has found that no other cluster was promoted
    is_cut_off: bool = False  # for a while, it has been unable to repeat that check for a promoted cluster


class Peer(Struct, frozen=True):
    """One member of the cluster."""

    node_id: str
    raft_id: int
    cluster_address: str  # "127.0.0.1:8201"
    api_address: str  # "http://127.0.0.1:8200"; "" until the node has reported it
    is_voter: bool
    is_leader: bool = False
    is_sealed: bool | None = None  # None: not reported yet
    version: str = ""
    hostname: str = ""
    last_index: int = 0
    last_term: int = 0
    last_contact_seconds: float | None = None  # time since its last message; None: never; 0.0 for this node itself
    keeps_up: bool = False  # it was heard from recently, and its log is not far behind
    stable_since_ns: int | None = None  # wall clock; the last change of its health, as far as the leader knows
    may_vote: bool = True  # False: remains a non-voter until an operator promotes it
    protocol: int | None = None  # its protocol version (`features.PROTOCOL`); None: not reported yet
    unsealing: int = 0  # random, generated at each unsealing; known only to members
    lag: int = 0  # entries that another member had applied and this one had not, at its last announcement
    snapshots: SnapshotStatus = SnapshotStatus()
    conditions: tuple[Condition, ...] = ()  # its failing health checks
    clock_offset_seconds: float | None = None  # its wall clock minus this node's; None: unknown
    authority_serial: int = 0  # the last `Authority.serial` that it has completed; 0 until it is first unsealed

    @property
    def is_healthy(self) -> bool:
        """Whether it serves, and could take over if it votes."""
        return self.keeps_up and self.is_sealed is False and not fault_of(self.conditions)


class AutopilotRules(Struct, array_like=True, frozen=True):
    """The leader's rules for judging and promoting members; names and defaults as in Vault. Stored: new fields go last."""

    cleanup_dead_servers: bool = False
    dead_server_last_contact_threshold_seconds: float = 24 * 3600.0
    last_contact_threshold_seconds: float = 10.0
    max_trailing_logs: int = 1000
    min_quorum: int = 0
    server_stabilization_time_seconds: float = 10.0
    disable_upgrade_migration: bool = False  # only stored: there are no automated upgrades


class LogPosition(Struct, frozen=True, gc=False):
    """The log position of a proposal. It was committed if an entry of this term is applied at this index."""

    term: int
    index: int


class OpenEntry(ABC):
    """A proposed entry that takes further writes until the replica needs its data.

    Attributes:
        count: its writes so far.
    """

    __slots__ = ("count",)
    count: int

    @abstractmethod
    def close(self) -> bytes:
        """End the entry, and return its data. It does not raise."""


class Replica(Protocol):
    """One node's part in a replicated log."""

    health: Health
    clocks: Clocks

    @property
    def node_state(self) -> NodeState:
        """The role of this node."""

    @property
    def leader(self) -> Peer | None:
        """The known leader; this node itself, if it leads."""

    @property
    def term(self) -> int:
        """The current Raft term."""

    def propose(self, data: bytes | OpenEntry) -> LogPosition:
        """Append one entry to the log.

        The state machine learns the outcome through `applied` at the position's index: committed if the term is the
        same, else not.

        Args:
            data: 1 byte to 1 MiB, opaque. An open entry is closed after this call, at the latest by the next one.

        Raises:
            NotLeader: this node does not lead; nothing was proposed.
            Overloaded: too many bytes are uncommitted; nothing was proposed.
        """

    def has_read_lease(self) -> bool:
        """Whether this node leads and no other can have been elected, so that its applied state is the newest."""

    async def read_barrier(self) -> int:
        """Wait until this node has applied every write that was acknowledged before the call.

        Returns:
            the applied index.

        Raises:
            NoQuorum: no leader confirmed within the read deadline.
        """


def failure_tolerance(peers: Sequence[Peer], *, has_votes: bool = True) -> int:
    """Return how many healthy voters can fail without the loss of the quorum.

    `has_votes` is False on an external store, where one node is enough.
    """
    voters = [peer for peer in peers if peer.is_voter]
    quorum = len(voters) // 2 + 1 if has_votes else 1
    return max(0, sum(peer.is_healthy for peer in voters) - quorum)


class StateMachine(Protocol):
    """Applies a replica's entries. Implemented by the core; every call comes on the event loop, in log order."""

    @property
    def applied(self) -> tuple[int, int]:
        """Index and term of the last applied entry."""

    @property
    def durable_index(self) -> int:
        """The index that would survive a crash without the log; the log may be compacted up to here."""

    @property
    def membership(self) -> bytes:
        """The membership record last stored by `apply_membership`; empty before the first."""

    def apply(self, index: int, term: int, data: bytes) -> None:
        """Apply a committed entry. Empty `data` is a new leader's no-op, and only advances the applied index."""

    def apply_membership(self, index: int, term: int, membership: bytes) -> None:
        """Apply a committed membership change; the record is opaque, and stored beside the applied index."""

    def check_records(self, index: int, records: Iterable[tuple[bytes, bytes]]) -> None:
        """Raise `Corrupt` if records of the state at an index are damaged. Without that state's keys, do nothing."""

    async def confirm_state(self, receiver: int | None = None, fallback: StateCheck | None = None) -> bool:
        """Tell whether a copy of the state, such as a snapshot, may be used. Call it just after beginning the copy.

        A copy would spread any damage of this node's state, so the state is compared with those of other members. The copy
        must not be used if a member has other records, and none has the same. If no member responds, it may be used.

        Args:
            receiver: the Raft id of the member that gets the copy; it is not asked.
            fallback: awaited if the copy may be used although no member has matched it.
        """

    def note_corruption(self, error: StorageError) -> None:
        """Report a corrupt state to the node's health, until the state is replaced."""

    async def prepare_replacement(self) -> None:
        """Finish writing to the state environment, and start nothing new until `state_replaced`."""

    def node_state_changed(self, node_state: NodeState, term: int) -> None:
        """Handle this node's new state.

        LEADER comes after everything committed in earlier terms has been applied. After FOLLOWER, the entries applied at the
        indexes of pending proposals determine their outcome.
        """

    def state_replaced(self) -> None:
        """Handle the replacement of the whole state by a snapshot: `applied` has changed, and caches are invalid."""


class Peers(Protocol):
    """Requests to other nodes over the cluster's authenticated connections."""

    @property
    def redirect_address(self) -> str:
        """The API address of a live leader to which this node has no connection; otherwise, and with Raft, empty."""

    async def call_leader(self, body: bytes, *, timeout_seconds: float) -> bytes:
        """Send `body` to the leader's request handler and return its response.

        Raises:
            NotLeader: no leader is known, or the other node does not lead this term (it did not process the body).
            Unreachable: the connection broke or the time ran out after sending: the outcome is unknown.
        """

    def serve(self, handler: Callable[[bytes, str], Awaitable[bytes]]) -> None:
        """Set the handler for `call_leader` of other nodes; it gets the body and the requesting node's id."""

    async def call_member(self, node_id: str, body: bytes, *, timeout_seconds: float) -> bytes:
        """Send `body` to a member's request handler, whether it leads or not, and return its response.

        Raises:
            NotLeader: the request was not sent: no such member, not connected, or its version has no such handler.
            Unreachable: there was no response.
        """

    def serve_members(self, handler: Callable[[bytes, str], Awaitable[bytes]]) -> None:
        """Set the handler for `call_member` of other nodes; it gets the body and the requesting node's id."""

    def announce(self, *, is_sealed: bool, api_address: str, version: str, hostname: str) -> None:
        """Set this node's data for its peers; sent every second and on every new connection.

        A sealed leader hands over to an unsealed peer.
        """

    def announce_snapshots(self, snapshots: SnapshotStatus) -> None:
        """Set the status of this node's snapshot files, for its next announcements."""


class JoinRequest(Struct, frozen=True):
    """A detached node's application for membership; its private key stays with it."""

    node_id: str
    cluster_address: str
    request_pem: bytes
    private_key_pem: bytes
    incarnation: bytes
    protocol: int = 0  # as in `Peer`


class NewMember(Struct, frozen=True):
    """The leader's data of a node that wants to join: the public part of its `JoinRequest`, and whether it will vote."""

    node_id: str
    cluster_address: str
    request_pem: bytes
    incarnation: bytes
    protocol: int
    is_voter: bool


class JoinTicket(Struct, frozen=True):
    """The leader's response to a node that has proved that it holds the unseal key."""

    cluster_id: str
    raft_id: int
    certificate_pem: bytes
    authority_pem: bytes
    membership: bytes


class Discovery(Protocol):
    """Discovery of peers whose addresses changed (`node/discovery.py`). The caller carries the opaque messages.

    Rejections raise SignedAddressRejected with the reason.
    """

    @property
    def is_needed(self) -> bool:
        """Whether this node cannot reach some voter."""

    def reaches_leader(self) -> bool:
        """Tell whether this node leads, or has its own connection to the leader."""

    def challenge(self) -> bytes:
        """Return a challenge that another node must sign with its address; nothing is stored for it."""

    def respond(self, signed: bytes) -> bytes:
        """Accept a member's address, dial it there, and return this node's address."""

    def sign_challenge(self, challenge: bytes) -> tuple[bytes, bytes]:
        """Return this node's signed address for another node's challenge, and the nonce for the response."""

    def accept_response(self, signed: bytes, nonce: bytes) -> None:
        """Accept the response, and dial the other node."""


class Membership(Protocol):
    """Membership operations; changes work on the leader only."""

    def cluster_version(self) -> int:
        """Return the protocol version that is recorded for all members, at most this program's. Every login calls this."""

    async def finish_upgrade(self) -> None:
        """Raise the cluster version to the protocol that all members run; do nothing if one may have been stopped.

        Raises:
            NotLeader, NoQuorum: it is not confirmed, but may still happen.
        """

    def peers(self) -> Sequence[Peer]:
        """Return every member, this node included, in order of node id."""

    @property
    def has_removed_members(self) -> bool:
        """Whether a member was ever removed; always False on an external store, which keeps no list of members."""

    @property
    def store_fault(self) -> str:
        """The fault that keeps this node from serving on an external store; always empty with Raft.

        The store is unreachable, has gone back in time or is not loaded yet; or the nodes on it do not connect to each other.
        A detached node with such a fault cannot know whether there is a cluster.
        """

    @property
    def discovery(self) -> Discovery | None:
        """The means to find peers that have moved; None if this node is not in a cluster."""

    @property
    def cluster_id(self) -> str:
        """The id of the consensus cluster; empty if there is none. Unlike the id in sys/health, no snapshot carries it."""

    @property
    def committed_index(self) -> int:
        """The highest index that this node knows to be committed."""

    async def look_for_cluster(self) -> None:
        """Let a detached node follow a cluster that another node has founded in their store before this call.

        Raises:
            NoQuorum: this node is still detached, and cannot know whether there is one.
        """

    async def bootstrap(self, cluster_id: str) -> Mapping[str, bytes]:
        """Found a cluster with this node as its only voter, and wait until it leads.

        Returns:
            secrets to store behind the barrier: {"authority_key": PEM of the cluster CA's private key}.
        """

    async def finish_bootstrap(self) -> None:
        """Report that the first records are committed. On an external store, other nodes see the cluster only from then on.

        Raises:
            NotLeader: this node no longer leads; the cluster may exist.
        """

    async def admit(self, new: NewMember, authority_key_pem: bytes) -> JoinTicket:
        """Sign a new node's certificate, and add it as a learner; it is promoted once it has caught up.

        Raises:
            JoinRejected: the node id belongs to another data directory, the request is malformed, the node's protocol is
                too old, or the key is not that of this node's authority.
            NotLeader: this node does not lead.
        """

    def join_request(self) -> JoinRequest:
        """Create a key pair, and return this detached node's application for membership."""

    async def join(self, ticket: JoinTicket, private_key_pem: bytes) -> None:
        """Make this detached node a member with the identity in the join ticket."""

    async def remove(self, node_id: str) -> bool:
        """Remove a member, after handing over leadership if it is this node.

        Returns:
            False if this node has not known such a member since its start.
        """

    async def promote(self, node_id: str) -> bool:
        """Make a member a voter, at once or as soon as it has caught up; return False if it does not exist."""

    async def demote(self, node_id: str) -> bool:
        """Take a member's vote away until it is promoted (after handing over leadership if it is this node).

        Returns:
            False if the member does not exist.

        Raises:
            RemovalRejected: no reachable majority would remain.
        """

    def set_autopilot_rules(self, rules: AutopilotRules) -> None:
        """Set the rules for judging, promoting and cleaning up members, whenever this node leads."""

    # `key_pem` below, like `authority_key_pem` in `admit`, stands for an *encoded* `Authority` (`membership/authority.py`).
    # That is the CA's private key in PEM. Once the authority has been replaced, its history follows the key.

    def set_authority_key(self, key_pem: Callable[[], bytes | None]) -> None:
        """Set the function that returns the cluster CA's private key, as an encoded `Authority`; None while sealed."""

    def authority_changed(self) -> None:
        """Renew this node's certificate soon if the state has a new `Authority`, and then announce its `serial`."""

    def next_authority(self, key_pem: bytes) -> bytes:
        """Return the successor of an encoded `Authority`, for the caller to store.

        Raises:
            NotLeader: it is not this node's authority yet; see `own_authority`.
        """

    async def own_authority(self, key_pem: bytes) -> bytes:
        """Return the private key of this node's authority, which is `key_pem` if that matches or succeeds it.

        After the restore of another cluster's snapshot, `key_pem` is that cluster's key. Then create a new authority,
        durably, with a certificate for this node. The caller stores the new key; if it fails to, the next call creates
        another authority.

        Raises:
            NotAlone: there are other members, which do not know the new authority.
        """

    async def step_down(self) -> None:
        """Hand leadership to the best unsealed peer; just give it up if there is none."""


class ClusterNode(Replica, Peers, Membership, Protocol):
    """A node's whole part in a cluster, as its server starts and stops it.

    Attributes:
        on_read_lease: for other processes that read this node's state; set it before `start`. It gets the expiry of the
            read lease (0.0: none) and the commit index, before any frame or response depends on them.
    """

    on_read_lease: Callable[[float, int], None] | None

    async def start(self) -> None:
        """Start to take part."""

    async def stop(self, *, hand_over: bool = True) -> None:
        """Stop; `hand_over` waits until another node leads."""
