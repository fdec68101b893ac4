"""The running nodes of a cluster on an external store. Nodes do not join: each registers itself in the store.

A node describes itself in an *announcement* (`Announce`): its addresses, its version, whether it is sealed, and more. Other
nodes get that in two ways. The node writes it to the store as its *registration*, and renews that at intervals. It also sends
it as a frame over each of its authenticated connections.

Anybody with access to the store can write a registration. So a registration only tells where to dial, and an announcement
from a connection takes precedence. Clients that are redirected send their tokens to a node's API address. So the API address
in a registration counts only with a *proof*: a MAC with the key of the *authority*, the CA of the members' certificates. Only
unsealed nodes have that key.
"""

import contextlib
import hmac
from collections.abc import Callable
from typing import Final

from msgspec import structs

from conclave.cluster.clocks import Clocks
from conclave.cluster.external import records
from conclave.cluster.external.log import StoredLog
from conclave.cluster.external.records import Registration
from conclave.cluster.external.stores.store import Change
from conclave.cluster.external.timing import StoreTiming
from conclave.cluster.features import PROTOCOL_MIN
from conclave.cluster.membership.authority import Authority
from conclave.cluster.replica import Peer
from conclave.cluster.succession import Rank, rank_of
from conclave.cluster.transport.frames import Announce
from conclave.storage.errors import Corrupt, StorageError, UnsupportedFormat

EXPIRY_INTERVALS: Final = 3
"""A registration expires after this many missed writes."""


class _Known:
    """What is known of one node. Times are seconds of the monotone clock."""

    __slots__ = ("announce", "heard_at", "is_authentic", "registration", "seen_at")

    def __init__(self, announce: Announce, now: float) -> None:
        self.announce = announce
        self.is_authentic = False  # whether `announce` came over an authenticated connection, and not from the store
        self.registration: Registration | None = None
        self.seen_at = now  # its last sign of life
        self.heard_at = 0.0  # its last frame

    @property
    def is_listening(self) -> bool:
        """Whether the node accepts connections: it has announced itself over one, or its registration says so."""
        if self.is_authentic:
            return True
        return self.registration is not None and self.registration.is_listening


class Roster:
    """The nodes as seen by one of them.

    Attributes:
        authority_key: returns the key from behind the barrier; None while this node is sealed.
    """

    def __init__(
        self, raft_id: int, stored: StoredLog, timing: StoreTiming, clock: Callable[[], float], clocks: Clocks
    ) -> None:
        self.authority_key: Callable[[], bytes | None] = lambda: None
        self._raft_id = raft_id
        self._stored = stored
        self._timing = timing
        self._clock = clock
        self._known: dict[int, _Known] = {}
        self._own: Registration | None = None
        self._registered_at = 0.0
        self._clocks = clocks
        self._has_read = False

    def announced(self, raft_id: int, announce: Announce) -> bool:
        """Store an announcement from a connection, or this node's own; return whether it is the first such of its node."""
        known = self._known.setdefault(raft_id, _Known(announce, self._clock()))
        is_new = not known.is_authentic
        known.announce = announce
        known.is_authentic = True
        self.heard(raft_id)
        return is_new

    def is_outdated(self, raft_id: int) -> bool:
        """Tell whether a node has announced a program that this one does not talk to."""
        known = self._known.get(raft_id)
        return known is not None and known.is_authentic and known.announce.protocol < PROTOCOL_MIN

    def hears_outdated(self) -> bool:
        """Tell whether a node that `is_outdated` is unsealed, and still runs."""
        peers = self.peers(leader=0)  # It does not matter here which node leads.
        return any(self.is_outdated(each.raft_id) and each.keeps_up and not each.is_sealed for each in peers)

    def heard(self, raft_id: int) -> None:
        """Note a frame of a node."""
        if known := self._known.get(raft_id):
            known.seen_at = known.heard_at = self._clock()

    def peer(self, raft_id: int, leader: int) -> Peer | None:
        """Return a node; None if it is unknown. `leader` is the Raft id of the leader, or 0."""
        known = self._known.get(raft_id)
        if known is None:
            return None
        said = known.announce
        silent_seconds = 0.0 if raft_id == self._raft_id else self._clock() - known.seen_at
        is_sealed = said.is_sealed
        if not known.is_authentic and not is_sealed:
            is_sealed = None  # Unknown: a registration alone does not prove that its node is unsealed.
        return Peer(
            node_id=said.node_id,
            raft_id=raft_id,
            cluster_address=said.cluster_address,
            api_address=self.api_address(raft_id),
            is_voter=True,
            is_leader=raft_id == leader,
            is_sealed=is_sealed,
            version=said.version,
            hostname=said.hostname,
            last_index=said.last_index,
            last_term=said.last_term,
            last_contact_seconds=silent_seconds,
            keeps_up=silent_seconds <= 2 * self._timing.registration_seconds,
            protocol=said.protocol,
            unsealing=said.unsealing if known.is_authentic else 0,
            snapshots=said.snapshots,
            authority_serial=said.authority_serial,
            conditions=said.conditions,
            clock_offset_seconds=self._clocks.offset_seconds(said.cluster_address),
        )

    def api_address(self, raft_id: int, term: int = 0) -> str:
        """Return a node's API address; empty if that is not authenticated.

        An address from a connection always counts. One from a registration needs a valid proof, and the node's last entry
        must have at least this `term`. The proof covers that entry's term, so an old registration cannot pass as a new one.
        """
        known = self._known.get(raft_id)
        if known is not None and known.is_authentic:
            return known.announce.api_address
        if known is None or known.registration is None or known.announce.last_term < term:
            return ""
        proof = self._proof(raft_id, known.announce)
        return known.announce.api_address if proof and hmac.compare_digest(proof, known.registration.proof) else ""

    def _proof(self, raft_id: int, announce: Announce) -> bytes:
        """Compute the proof of a node's API address; empty if this node is sealed, or cannot read the key."""
        with contextlib.suppress(StorageError):  # The node's health reports a corrupt state.
            if key := self.authority_key():
                return records.address_proof(Authority.decode(key).key_pem, raft_id, announce)
        return b""

    def peers(self, leader: int) -> list[Peer]:
        """Return all nodes, in order of their node ids."""
        return sorted(filter(None, (self.peer(each, leader) for each in self._known)), key=lambda peer: peer.node_id)

    def addresses(self) -> dict[int, str]:
        """Return the cluster addresses of the other nodes that accept connections."""
        return {
            raft_id: known.announce.cluster_address
            for raft_id, known in self._known.items()
            if raft_id != self._raft_id and known.is_listening
        }

    def hears(self, raft_id: int) -> bool:
        """Tell whether a node has just sent a frame."""
        known = self._known.get(raft_id)
        return known is not None and self._clock() - known.heard_at < self._timing.silence_seconds

    def successor_ranks(self, reaches: Callable[[int], bool]) -> list[Rank]:
        """Return the ranks (`succession.py`) of the other nodes that could lead: they are unsealed, and connected."""
        ranks = []
        for raft_id, known in self._known.items():
            if raft_id == self._raft_id or not reaches(raft_id):
                continue
            if known.announce.is_sealed is False:  # None means unknown.
                ranks.append(rank_of(known.announce))
        return ranks

    def awaits_clocks(self) -> bool:
        """Tell whether this node should wait for a newer reading of another node's clock before it leads.

        If the time in a registration looks old, either its node has stopped, or this node's clock is ahead (`Clocks.awaits`).
        """
        said = (known.announce for known in self._known.values())
        return any(self._clocks.awaits(each.cluster_address, each.clock) for each in said)

    # -- the store; these raise `StoreError` --
    # `Change(key, old, new)` takes effect only if the key still has the value `old`. None stands for an absent key.

    async def read(self) -> None:
        """Read the registrations."""
        self._take(await self._stored.registrations())

    async def refresh(
        self, announce: Announce, *, is_listening: bool, removes_expired: bool, is_heard: bool = False
    ) -> None:
        """Read the registrations, and renew that of this node if it is time.

        Args:
            is_listening: whether this node accepts connections.
            removes_expired: whether to delete the expired registrations, which is the leader's job.
            is_heard: whether all nodes get this node's frames. Then its registration need not change.
        """
        stored = await self._stored.registrations()
        expired = self._take(stored)
        await self._register(announce, stored, is_listening=is_listening, is_heard=is_heard)
        if removes_expired:
            for key in expired:
                await self._stored.change(Change(key, stored[key], None))

    async def _register(
        self, announce: Announce, stored: dict[str, bytes], *, is_listening: bool, is_heard: bool
    ) -> None:
        """Write this node's registration, if the stored one is outdated or due for renewal."""
        # A registration is not encrypted. So it leaves out the archives and their names, and `unsealing`, a random
        # number that only members may know. It also outlives its node, so it must not claim that this cluster is
        # running as a confirmed primary.
        snapshots = structs.replace(announce.snapshots, archived_index=0, archives=(), is_confirmed_primary=False)
        public = structs.replace(announce, unsealing=0, snapshots=snapshots)
        proof = self._proof(self._raft_id, announce)
        key = records.node_key(announce.cluster_address)
        previous = self._own
        # Other changes of the announcement, such as a new last index, are no reason to write before the renewal is due.
        is_current = (
            previous is not None
            and stored.get(key) == records.encode(previous)
            and previous.announce.is_sealed == public.is_sealed
            and previous.is_listening == is_listening
            and previous.proof == proof
        )
        is_due = self._clock() - self._registered_at >= self._timing.registration_seconds
        # After a fault of the store, the node writes in any case, because a successful write ends the fault.
        if is_current and not is_due and not self._stored.fault:
            return
        # A registration's `serial` counts its changes, so a new one shows the other nodes that this one still runs. But
        # each change fills a store that keeps old values (`has_history`), as etcd does. If the other nodes get this
        # node's frames, they need no such sign, so the same value is written again.
        repeats_previous = is_current and is_heard and self._stored.has_history
        if self._own is None or not repeats_previous:
            serial = 0 if previous is None else previous.serial + 1
            self._own = Registration(self._raft_id, public, is_listening=is_listening, serial=serial, proof=proof)
        self._registered_at = self._clock()
        await self._stored.change(Change(key, stored.get(key), records.encode(self._own)))

    async def leave(self) -> None:
        """Remove the registration of this node."""
        if own := self._own:
            await self._stored.change(Change(records.node_key(own.announce.cluster_address), records.encode(own), None))

    def _take(self, stored: dict[str, bytes]) -> list[str]:
        """Note the stored registrations, and return the keys of the expired ones.

        A changed registration is a sign of life of its node. A node without a registration is forgotten, unless it has just
        sent a frame.
        """
        now = self._clock()
        listed = {self._raft_id}
        expired = []
        for key, value in stored.items():
            try:
                registration = records.decode(value, Registration)
            except UnsupportedFormat:  # This version cannot read it, and leaves it in the store.
                continue
            except Corrupt:
                expired.append(key)  # If its node still runs, the node registers again.
            else:
                known = self._known.setdefault(registration.raft_id, _Known(registration.announce, now))
                if registration != known.registration:
                    # A change since the last read is recent, so it tells that node's clock. At the first read, a
                    # registration may have any age.
                    if self._has_read:
                        self._clocks.hinted(registration.announce.cluster_address, registration.announce.clock)
                    known.registration = registration
                    known.seen_at = now
                    if not known.is_authentic:
                        known.announce = registration.announce
                listed.add(registration.raft_id)
                if now - known.seen_at > EXPIRY_INTERVALS * self._timing.registration_seconds:
                    expired.append(key)
        since = now - self._timing.silence_seconds
        self._known = {each: known for each, known in self._known.items() if each in listed or known.heard_at > since}
        self._has_read = True
        return expired
