"""Membership changes of a cluster: performed by the leader, one at a time.

Each change is one entry that contains the affected member. It is complete when this node has applied it; then the caller gets
the result. If leadership is lost before that, the caller gets an error that says that the change may have happened. Repeating
a request is safe: a node that was added but never received its join ticket gets another one, and removing a member
twice reports that it is not there.

A change that would leave no reachable majority of voters is rejected, because it could never be undone. A leader that is to
be removed or demoted hands over first, and the next leader makes the change.

A *join ticket* has what a new node needs to take part: its Raft id, its certificate and the list of members. A node joins
as a *learner*, which replicates but does not vote. `Member.may_vote` is the operator's wish: autopilot promotes only
learners that have it. For a voter, the change `ADD_LEARNER` is a demotion; `UPDATE` changes only a member's record.

`cluster/membership/join.py` decides who may join, `cluster/membership/autopilot.py` who is promoted or dead;
`cluster/membership/records.py` has the records.
"""

import asyncio
import contextlib
import datetime as dt
import logging
from collections.abc import Callable
from typing import Final

from msgspec import structs

from conclave.cluster.errors import JoinRejected, NoQuorum, NotLeader, RemovalRejected, Unreachable
from conclave.cluster.membership.authority import Authority
from conclave.cluster.membership.autopilot import choose_promotion, choose_removal, has_caught_up
from conclave.cluster.membership.join import JoinAction, decide_join
from conclave.cluster.membership.records import Identity, Member, change_for, encode_record, majority_is_among
from conclave.cluster.membership.roster import Roster
from conclave.cluster.node.dispatch import Links
from conclave.cluster.raft import ConfChangeKind
from conclave.cluster.replica import JoinTicket, NewMember, NodeState
from conclave.cluster.replication.driver import Driver
from conclave.cluster.runtime import NodeRuntime
from conclave.cluster.timing import Timing
from conclave.cluster.transport.frames import Service

log = logging.getLogger(__name__)

CHANGE_SECONDS_MAX: Final = 10.0
"""How long a membership change may take, and how long it may wait for the previous one."""
MEMBERSHIP_SECONDS_MAX: Final = 12.0
"""How long the next leader may take to remove the previous one."""
MEMBERSHIP_RETRY_SECONDS: Final = 0.02
HAND_OVER_TRIES: Final = 2
SUCCESSOR_CONTACT_SECONDS_MAX: Final = 1.0


class Members:
    """The membership operations of one node.

    Args:
        identity: of this node, at the moment of the call.
        driver: appends changes to the log. Its `record` has the current members.
        roster: has autopilot's rules, and what this node has heard from each member.
        links: reaches the next leader.
        timing: durations.
        validity: of the certificates of new members.
        runtime: time and randomness.
    """

    def __init__(
        self,
        identity: Callable[[], Identity],
        driver: Driver,
        roster: Roster,
        links: Links,
        *,
        timing: Timing,
        validity: dt.timedelta,
        runtime: NodeRuntime,
    ) -> None:
        self._identity = identity
        self._driver = driver
        self._roster = roster
        self._links = links
        self._timing = timing
        self._validity = validity
        self._clock = runtime.clock
        self._runtime = runtime
        self._changed_at: float | None = None
        self._lock = asyncio.Lock()  # each change is decided on the result of the previous one

    async def admit(self, new: NewMember, authority_key_pem: bytes) -> JoinTicket:
        """Add a node as a learner and return its join ticket; see `replica.Membership.admit`.

        Raises:
            NoQuorum: not confirmed in time; it may still happen, and can be requested again.
        """
        # The cluster's authority can be replaced while this call waits for the lock. The identity is read before that wait,
        # so that it is of the same moment as the key with which it is compared.
        identity = self._identity()
        authority = Authority.decode(authority_key_pem)
        async with self._lock:
            self._check_leads()
            if not authority.continues(identity.authority_pem):
                raise JoinRejected("the key of this cluster's authority is not available; see this node's log")
            action, member = decide_join(
                self._driver.record,
                node_id=new.node_id,
                cluster_address=new.cluster_address,
                incarnation=new.incarnation,
                protocol=new.protocol,
                has_taken_part=self._has_taken_part(new.node_id),
            )
            raft_id = member.raft_id if member is not None else new_raft_id(self._runtime.random_bytes)
            issued = authority.issue(
                new.request_pem,
                cluster_id=identity.cluster_id,
                raft_id=raft_id,
                node_id=new.node_id,
                known_pem=identity.authority_pem,
                now=self._runtime.utc_now(),
                validity=self._validity,
            )
            if action is JoinAction.ADD:
                member = Member(
                    raft_id=raft_id,
                    node_id=new.node_id,
                    cluster_address=new.cluster_address,
                    api_address="",  # `correct_addresses` records it once the node has announced it.
                    incarnation=new.incarnation,
                    may_vote=new.is_voter,
                )
                await self._change(ConfChangeKind.ADD_LEARNER, member)
                log.info("added a node", extra={"node_id": new.node_id, "raft_id": raft_id})
            record = encode_record(self._driver.record)
            return JoinTicket(identity.cluster_id, raft_id, issued.certificate_pem, issued.authority_pem, record)

    async def remove(self, node_id: str) -> bool:
        """Remove a member; see `replica.Membership.remove`.

        Raises:
            RemovalRejected: no reachable majority would remain.
            NoQuorum: not confirmed in time; it may still happen.
        """
        if self._is_for_next_leader(node_id):
            self._check_is_dispensable(node_id, "be removed")
            await self._delegate(Service.MEMBERSHIP, node_id)
            return True
        async with self._lock:
            self._check_leads()
            member = self._driver.record.named(node_id)
            if member is None:
                # A request to remove the leader can be repeated after it has succeeded. It must then report success again.
                return node_id in self._roster.former_names
            self._check_is_dispensable(node_id, "be removed")
            voters = self._driver.record.conf_state.voters
            is_only_other_voter = sorted(voters) == sorted((self._identity().raft_id, member.raft_id))
            if is_only_other_voter:
                # Demote the only other voter first. A commit index is stored only with the next entry, so a crash can make
                # this node forget that the removal was committed. It would then need the vote of a member that has left.
                # With two changes, the entry of the removal stores the commit index of the demotion.
                await self._change(ConfChangeKind.ADD_LEARNER, member)
            await self._change(ConfChangeKind.REMOVE, member)
            log.info("removed a node", extra={"node_id": node_id, "raft_id": member.raft_id})
            return True

    async def promote(self, node_id: str) -> bool:
        """Make a member a voter; see `replica.Membership.promote`.

        Raises:
            NoQuorum: not confirmed in time; it may still happen.
        """
        async with self._lock:
            self._check_leads()
            record = self._driver.record
            member = record.named(node_id)
            if member is None:
                return False
            wanted = structs.replace(member, may_vote=True)
            seen = next(seen for seen in self._roster.observations(self._clock()) if seen.raft_id == member.raft_id)
            if not record.is_voter(member.raft_id) and has_caught_up(
                self._roster.rules, seen, commit=self._driver.commit_index
            ):
                await self._change(ConfChangeKind.ADD_VOTER, wanted)
                log.info("promoted a node to a voter", extra={"node_id": node_id, "raft_id": member.raft_id})
            elif not member.may_vote:  # Autopilot promotes it once it has caught up.
                await self._change(ConfChangeKind.UPDATE, wanted)
            return True

    async def demote(self, node_id: str) -> bool:
        """Take a member's vote; see `replica.Membership.demote`.

        Raises:
            RemovalRejected: no reachable majority would remain.
            NoQuorum: not confirmed in time; it may still happen.
        """
        if self._is_for_next_leader(node_id):
            self._check_is_dispensable(node_id, "lose its vote")
            await self._delegate(Service.DEMOTION, node_id)
            return True
        async with self._lock:
            self._check_leads()
            record = self._driver.record
            member = record.named(node_id)
            if member is None:
                return False
            wanted = structs.replace(member, may_vote=False)
            if record.is_voter(member.raft_id):
                self._check_is_dispensable(node_id, "lose its vote")
                await self._change(ConfChangeKind.ADD_LEARNER, wanted)
                log.info("took the vote of a node", extra={"node_id": node_id, "raft_id": member.raft_id})
            elif member.may_vote:  # It is still a learner, and autopilot must not promote it.
                await self._change(ConfChangeKind.UPDATE, wanted)
            return True

    def _check_is_dispensable(self, node_id: str, what: str) -> None:
        """Check that the cluster can do without a member's vote.

        Args:
            node_id: the name of a member.
            what: the requested change, for the message: "be removed".

        Raises:
            RemovalRejected: it cannot.
        """
        member = self._driver.record.named(node_id)
        assert member is not None, "only called for members"
        voters = self._driver.record.conf_state.voters
        if voters == (member.raft_id,):
            raise RemovalRejected(f"node {member.node_id!r} is the only voter of this cluster and cannot {what}")
        remaining = [voter for voter in voters if voter != member.raft_id]
        reachable = self._roster.reachable(self._clock())
        if member.raft_id in voters and not majority_is_among(remaining, reachable):
            raise RemovalRejected(
                f"node {member.node_id!r} cannot {what}: of the {len(remaining)} voters that would be left, no majority "
                "can be reached; remove the dead ones first"
            )

    async def promote_chosen(self, now: float) -> None:
        """Promote the learner that autopilot has chosen, if any."""
        async with self._lock:
            self._check_leads()
            observations = self._roster.observations(now)
            raft_id = choose_promotion(self._roster.rules, observations, commit=self._driver.commit_index)
            member = self._driver.record.member(raft_id)
            if member is not None:
                await self._change(ConfChangeKind.ADD_VOTER, member)
                log.info("promoted a node to a voter", extra={"node_id": member.node_id, "raft_id": raft_id})

    async def remove_dead(self, now: float) -> None:
        """Remove the member that autopilot considers dead, if there is one; never soon after another change."""
        quiet_seconds = self._roster.rules.server_stabilization_time_seconds
        if self._changed_at is not None and now - self._changed_at < quiet_seconds:
            return
        async with self._lock:
            self._check_leads()
            observations = self._roster.observations(now)
            raft_id = choose_removal(self._roster.rules, observations, commit=self._driver.commit_index)
            member = self._driver.record.member(raft_id)
            if member is not None:
                log.warning("removes a dead node", extra={"node_id": member.node_id, "raft_id": raft_id})
                await self._change(ConfChangeKind.REMOVE, member)

    async def correct_addresses(self) -> None:
        """Record a member's new addresses, if it announces other ones than the membership record has."""
        async with self._lock:
            self._check_leads()
            member = self._roster.changed_member()
            if member is not None:
                await self._change(ConfChangeKind.UPDATE, member)
                address = member.cluster_address
                log.info(
                    "recorded the addresses of a node", extra={"node_id": member.node_id, "cluster_address": address}
                )

    async def finish_upgrade(self) -> None:
        """Raise the version of the membership record, if every member runs a later protocol."""
        async with self._lock:
            self._check_leads()
            own = self._driver.record.member(self._identity().raft_id)
            version = self._roster.unrecorded_version(self._clock())
            if own is not None and version:  # `version` is 0 if there is nothing to raise.
                # Each change must name a member, so this one rewrites this node's record as it is.
                await self._change(ConfChangeKind.UPDATE, own, version=version)

    # -- transfer of leadership --

    async def step_down(self) -> None:
        """Hand leadership to the best peer, or just give it up if none accepts. Does nothing if this node does not lead."""
        driver = self._driver
        if not driver.is_leader:
            return
        successors = self._roster.successors(
            driver.matches(), now=self._clock(), contact_seconds_max=SUCCESSOR_CONTACT_SECONDS_MAX
        )
        for successor in successors[:HAND_OVER_TRIES]:
            if await self._hands_over_to(successor):
                break
        driver.resign()
        # Wait until another node is known to lead; 0 means that no leader is known.
        await driver.watch.until(
            lambda: driver.leader not in {0, self._identity().raft_id},
            timeout_seconds=2 * self._timing.election_seconds,
        )

    async def _hands_over_to(self, successor: int) -> bool:
        # Try to transfer leadership, and return whether this node has stopped leading.
        driver = self._driver
        driver.transfer(successor)
        # Raft gives up a transfer by itself after one election timeout.
        await driver.watch.until(
            lambda: not (driver.is_leader and driver.is_handing_over),
            timeout_seconds=2 * self._timing.election_seconds,
        )
        return not driver.is_leader

    def _is_for_next_leader(self, node_id: str) -> bool:
        # True if the change is about this node, and another voter can take over. If this node would have to hand over
        # but does not lead, it raises `NotLeader`.
        member = self._driver.record.named(node_id)
        if member is None or member.raft_id != self._identity().raft_id or self._driver.is_only_voter:
            return False
        self._check_leads()
        return True

    async def _delegate(self, service: Service, node_id: str) -> None:
        """Hand over leadership, and have the next leader change this node's membership."""
        await self.step_down()
        try:
            async with asyncio.timeout(MEMBERSHIP_SECONDS_MAX):
                await self._call_next_leader(service, node_id)
        except TimeoutError:
            raise NoQuorum("the next leader has not confirmed the change in time; it may still happen") from None

    async def _call_next_leader(self, service: Service, node_id: str) -> None:
        # The next leader responds only after it has applied everything. Its response may arrive after this node has
        # applied the change itself. Repeating the request is safe.
        while self._driver.node_state is not NodeState.REMOVED:
            with contextlib.suppress(NotLeader, Unreachable):
                await self._links.call_leader(service, node_id.encode(), timeout_seconds=MEMBERSHIP_SECONDS_MAX)
                return
            await asyncio.sleep(MEMBERSHIP_RETRY_SECONDS)

    async def serve_removal(self, body: bytes, caller: str) -> bytes:
        """Remove a node at its own request, after it has handed over leadership."""
        if body.decode() == caller:
            await self.remove(caller)
        return b""

    async def serve_demotion(self, body: bytes, caller: str) -> bytes:
        """Take a node's vote away at its own request, after it has handed over leadership."""
        if body.decode() == caller:
            await self.demote(caller)
        return b""

    def _check_leads(self) -> None:
        if not self._driver.is_leader:
            raise NotLeader("this node does not lead")

    def _has_taken_part(self, node_id: str) -> bool:
        # A member that has acknowledged an entry must have received its join ticket.
        member = self._driver.record.named(node_id)
        return member is not None and self._driver.matches().get(member.raft_id, 0) > 0

    async def _change(self, kind: ConfChangeKind, member: Member, *, version: int = 0) -> None:
        driver = self._driver
        watch = self._driver.watch
        if not await watch.until(lambda: driver.may_change, timeout_seconds=CHANGE_SECONDS_MAX):
            raise NoQuorum("another membership change does not finish")
        self._changed_at = self._clock()
        position = driver.propose_change(change_for(kind, member, version=version))
        is_settled = await watch.until(
            lambda: driver.has_changed(position) or not driver.is_leader, timeout_seconds=CHANGE_SECONDS_MAX
        )
        if not is_settled:
            raise NoQuorum("the membership change was not confirmed in time; it may still happen")
        if not driver.has_changed(position):
            raise NotLeader("leadership was lost; check with the next leader whether the membership has changed")


def new_raft_id(random_bytes: Callable[[int], bytes]) -> int:
    """Return a random id of 63 bits, never 0."""
    return (int.from_bytes(random_bytes(8)) >> 1) or 1
