"""Compares this node's state with those of the other members, one range of keys at a time, without log entries.

Encryption proves that a record is authentic, but only another member can show that a record is missing or outdated. So the
members compare a *digest*, a hash of the records, of each range. A *round* goes through all ranges once. For one range:

    this node     hashes a range at its index i, and follows the writes to that range from then on
    each member   hashes the same range at its own index j >= i, and responds with both
    this node     applies the log up to j, and compares its digest at j

Each node judges only itself (`digests.py`). One that is outvoted reports corruption, which starts its repair. In a tie it
stops serving, and asks again until a majority exists. A range is *suspect* if a member has found a difference in it.
A member that lags, is corrupt, or whose state is being replaced gives no digest.

A majority can be wrong. Suppose that B is damaged, and sends C a snapshot. C's state is then a *copy* with the same damage,
and B and C would outvote the intact A. Two rules prevent that:

* Digests cover the encrypted records, so a sealed member takes part, but it cannot notice that a record does not decrypt. So
  one member of the majority must have decrypted the range.
* Decrypting does not reveal a missing or outdated record. So a copy votes only against members that it has *matched*: all its
  ranges have agreed with that member's once. C has never matched A, so it *abstains*.

Three activities compare, each through `_ask`:

    `_run`           regular rounds with all members, with pauses; only these reach a verdict, in `_settle`
    `_match_copy`    after this state was copied: once with each member, so that the copy may vote against that member
    `match_member`   before this state is passed on: one round without pauses, in which any one member must agree

See docs/internals/adr/0036-state-digests.md.
"""

import asyncio
import contextlib
import logging
import math
from collections.abc import Collection, Mapping
from enum import Enum, auto
from typing import Final, NamedTuple

from msgspec import Struct, msgpack

from conclave.cluster.errors import ClusterError, NotLeader
from conclave.cluster.health import Check
from conclave.cluster.replica import StateCheck
from conclave.core.background.digests import DIGEST_BYTES, RangeDigest, Verdict, verdict_on
from conclave.core.levels import Level
from conclave.core.local_node import LocalNode
from conclave.core.scope import ENDED, Scope
from conclave.storage.errors import Corrupt, StorageError
from conclave.storage.state.ranges import ALL_KEYS, KeyRange
from conclave.tasks import together

log = logging.getLogger(__name__)

DIGEST_PREFIX: Final = b"state digest 1:"
"""Starts a message between members."""
STEP_RECORDS: Final = 1024
STEP_BYTES: Final = 1 << 20
"""The size of a range, which takes about two milliseconds to hash. A member that responds hashes up to twice as much,
because the range may have grown."""
STEP_SECONDS: Final = 0.8
"""The pause between two ranges is this times the number of members, because a node also hashes for the others' rounds.
All that hashing takes under half a percent of a core."""
FIRST_STEP_SECONDS: Final = 0.02
"""Replaces `STEP_SECONDS` in the first round on a state."""
REST_SECONDS: Final = 30.0
"""The shortest time from the start of a round to the next."""
RETRY_SECONDS: Final = 1.0
"""Pause after a tie, or if no member has responded."""
MATCH_RETRY_SECONDS: Final = 0.2
"""Replaces `RETRY_SECONDS` while a backup waits."""
TIES_MAX: Final = 3
"""A node stops serving after so many ties in a row, which gives a slow member time to settle them."""
APPLY_SECONDS_MAX: Final = 2.0
"""How long a node waits until it has applied another member's index."""
APPLY_POLL_SECONDS: Final = 0.005
RESPONSE_SECONDS_MAX: Final = 3.0
UNSEAL_SECONDS_MAX: Final = 1.0
"""How long unsealing waits for the first round. After a difference, it also waits for the verdict."""
CONFIRM_SECONDS_MAX: Final = 60.0
"""How long `confirm` compares: enough for millions of records. Slow members must not keep a store from being compacted."""

OUTVOTED: Final = "its records differ from those of the majority of the members"
TIED: Final = (
    "the members' states differ, and no majority says which one is right; start and unseal all members; "
    "if that does not help, restore a snapshot, or remove the members whose disks you distrust"
)


class Query(Struct, array_like=True, frozen=True):
    """Asks for the digest of a range, at this index or a later one. Sent: new fields go last."""

    keys: KeyRange
    index: int
    is_suspect: bool  # the sender has found a difference, so the member should compare this range, too
    sender: str = ""  # its node id


class Reply(Struct, array_like=True, frozen=True):
    """A member's digest; empty if its state is corrupt. Sent: new fields go last."""

    keys: KeyRange  # shorter than requested if that has too many records
    index: int = 0
    digest: bytes = b""
    is_authentic: bool = False  # the member has decrypted the records; only for a suspect range
    abstains: bool = False  # its state is a copy that has never matched that of the sender


class Match(Enum):
    """The result of one round without pauses."""

    EQUAL = auto()  # For each range, another member has matched.
    # No member differs, but for some range none has responded in time. Having no other members counts as this, too,
    # because an external store forgets those that have stopped.
    INCOMPLETE = auto()
    SUSPECT = auto()  # A member differs, or the state has turned out to be corrupt.


Differences = dict[str, int | None]
"""How the digests of the other members compare with this node's, by node id.

    0               the member agrees with this node
    another number  the member differs; this is the XOR of both digests, so members with the same number agree with each other
    None            the member knows that its state is corrupt, and has no vote
    no entry        the member was not asked, or is *silent*: it gave no usable response in time

For example, `{"b": 7, "c": 7}` outvotes this node in a cluster of three, and `{"b": 7, "c": 9}` is a tie.
"""
_AGREES: Final = 0


class _Compared(NamedTuple):
    """The result of `_ask`.

    Attributes:
        keys: the start of the requested range, which was compared.
        differences: to the members that have responded. Empty if none was asked, or if this node's state cannot be compared.
        confirms_outvoted: whether these members confirm that this node is outvoted, which justifies its repair.
    """

    keys: KeyRange
    differences: Differences
    confirms_outvoted: bool


class Comparison:
    """One node's part in comparing the states.

    Attributes:
        completed_seconds: the end of its last complete round, by the wall clock; 0 before the first.
    """

    def __init__(self, node: LocalNode) -> None:
        self.completed_seconds = 0.0
        self._node = node
        self._scope = ENDED
        self._unmatched: dict[str, KeyRange] = {}  # by node id: what a copy has yet to match; all keys if absent
        self._suspect: KeyRange | None = None  # a disputed range, for `_pause_and_settle`
        self._wake = asyncio.Event()  # ends the pause in `_pause_and_settle`
        self._has_differed = False  # whether a round has ever found a tie, or a majority against this node
        self._deadline = 0.0  # of all waits for the first round

    def start(self, scope: Scope) -> None:
        """Start the regular rounds. After a repair or a restore has replaced the state, this is called with a new scope.

        The matches and the reported tie of the previous state are dropped only here, and not when its scope ends.
        """
        self._scope = scope
        self._unmatched = {}
        self._node.health.report(Check.STATE_AGREEMENT, "")
        scope.spawn(self._run())
        scope.spawn(self._match_copy())

    async def await_first_round(self) -> None:
        """Wait briefly, and only once, so that a small state is compared before the node serves from it."""
        if not self._scope.is_open or self.completed_seconds:
            return
        node = self._node
        clock = asyncio.get_running_loop().time
        if len(node.membership.peers()) <= 1:
            return
        self._deadline = self._deadline or clock() + UNSEAL_SECONDS_MAX
        while not (self.completed_seconds or node.store.gate.fault):
            verdict_seconds = TIES_MAX * RETRY_SECONDS if self._has_differed else 0
            if clock() > self._deadline + verdict_seconds:
                return
            self._wake.set()  # Right after a start, the members may not be connected yet.
            await asyncio.sleep(FIRST_STEP_SECONDS)

    async def confirm(self, receiver: int | None, fallback: StateCheck | None) -> bool:
        """Tell whether a copy of this state may be used; see `StateMachine.confirm_state` in `cluster/replica.py`."""
        # `receiver` is the Raft id of the member that gets the copy, and is not asked. A copy that no member has matched or
        # disputed may be used, too, but the caller's own check, `fallback`, runs first.
        has_started = self._node.level >= Level.RUNNING or self._node.is_stopping
        match = await self.match_member(receiver, CONFIRM_SECONDS_MAX) if has_started else Match.INCOMPLETE
        if match is Match.SUSPECT or self._node.membership.store_fault:
            return False
        if match is Match.INCOMPLETE and fallback is not None:
            await fallback()
        return True

    async def match_member(self, receiver: int | None = None, seconds_max: float = math.inf) -> Match:
        """Compare the whole state without pauses, with one member at a time, except the receiver of a snapshot."""
        node = self._node
        scope = self._scope
        peers = sorted(node.membership.peers(), key=lambda peer: peer.lag)
        members = [peer.node_id for peer in peers if peer.node_id != node.node_id and peer.raft_id != receiver]
        remaining = ALL_KEYS
        is_disputed = False
        deadline = node.store.monotonic_seconds() + seconds_max
        while members and not remaining.is_empty and node.store.monotonic_seconds() < deadline:
            member = members[0]
            try:
                compared = await self._ask(remaining, [member])
            except StorageError as error:
                node.failure(error)
                return Match.SUSPECT
            difference = compared.differences.get(member)
            if difference == _AGREES:
                remaining = KeyRange(compared.keys.last, remaining.last)
                continue
            members.pop(0)  # The next member takes over at the same range.
            if difference is not None:  # A silent or corrupt member disputes nothing.
                is_disputed = True
                self._suspect = compared.keys
                self._wake.set()
        # A dispute does not count if other members have matched all ranges, because the disputing member may be wrong.
        is_replaced = scope is not self._scope  # by a repair, so the state that was copied is gone
        if is_replaced or node.store.gate.fault or (is_disputed and not remaining.is_empty):
            return Match.SUSPECT
        return Match.EQUAL if remaining.is_empty else Match.INCOMPLETE

    async def await_match(self) -> Match:
        """Repeat `match_member` while an unsealed voter may still respond. It may lag, or be replacing its state."""
        node = self._node
        scope = self._scope
        while (match := await self.match_member()) is Match.INCOMPLETE:
            others = (peer for peer in node.membership.peers() if peer.node_id != node.node_id)
            if node.membership.store_fault:
                break
            if not any(peer.is_voter and not peer.is_sealed for peer in others):
                break
            await asyncio.sleep(MATCH_RETRY_SECONDS)
            if scope is not self._scope:
                return Match.SUSPECT
        return match

    # -- after a copy --

    async def _match_copy(self) -> None:
        """Compare a copied state with each member until it has matched all of them."""
        state = self._node.store.overlay.state
        while state.is_copy:
            await together(map(self._match, self._others()))
            # The pause comes before the check, because the list of members is updated only after the state.
            await asyncio.sleep(RETRY_SECONDS)
            if self._node.membership.peers() and all(map(self._has_matched, self._others())):
                with contextlib.suppress(OSError):
                    state.clear_copy_mark()

    async def _match(self, node_id: str) -> None:
        """Compare the unmatched ranges with one member, until one differs or the member is silent.

        There are no pauses: until this copy has matched, it abstains, so new damage on that member causes a tie.
        """
        while not self._has_matched(node_id):
            try:
                compared = await self._ask(self._unmatched.get(node_id, ALL_KEYS), [node_id])
            except StorageError as error:
                self._node.failure(error)
                return
            if compared.differences.get(node_id) != _AGREES:
                return
            self._unmatched[node_id] = KeyRange(compared.keys.last, ALL_KEYS.last)

    def _has_matched(self, node_id: str) -> bool:
        return self._unmatched.get(node_id, ALL_KEYS).is_empty

    # -- comparing --

    async def _run(self) -> None:
        step_seconds = FIRST_STEP_SECONDS
        while True:
            try:
                range_count = await self.compare(step_seconds)
                self.completed_seconds = self._node.store.wall_ns() / 1e9
                pause_seconds = step_seconds * len(self._node.membership.peers())
                round_seconds = (range_count - 1) * pause_seconds  # the pauses between its ranges
                await self._pause_and_settle(max(pause_seconds, REST_SECONDS - round_seconds))
                step_seconds = STEP_SECONDS
            except Exception as error:  # noqa: BLE001  # the loop's edge: the next round starts again
                self._node.failure(error)
                await asyncio.sleep(REST_SECONDS)

    async def compare(self, step_seconds: float) -> int:
        """Compare the whole state, and return the number of its ranges. This waits for members, and for the end of a tie.

        Raises:
            Corrupt: this node cannot read its state.
        """
        remaining = ALL_KEYS
        range_count = 0
        # A member that has not responded is left out, so that it does not delay each step.
        responsive: Collection[str] = ()
        while True:
            compared = await self._ask(remaining, responsive or self._others())
            verdict = self._verdict(compared.differences)
            if verdict is Verdict.UNKNOWN:
                responsive = ()  # All members are asked again.
                await self._pause_and_settle(RETRY_SECONDS)
                continue
            responsive = compared.differences.keys()
            if verdict is not Verdict.AGREES:
                self._has_differed = True
                await self._settle(compared.keys, is_suspect=True)
            if self._node.store.is_corrupt:
                # `_ask` compares nothing in a corrupt state, so this loop only pauses from now on. After the repair, `start`
                # begins a new round.
                continue
            remaining = KeyRange(compared.keys.last, remaining.last)
            range_count += 1
            if remaining.is_empty:
                return range_count
            await self._pause_and_settle(step_seconds * len(self._node.membership.peers()))

    async def _pause_and_settle(self, seconds: float) -> None:
        """Wait for `seconds` or until `_wake` is set, then settle the suspect range, if there is one.

        Each node judges only itself. So if a member finds that this node differs, this node must compare that range, too.
        `serve` and `match_member` only note the range and end the pause, so that the task of the rounds settles it.
        """
        await _wait(self._wake, seconds)
        self._wake.clear()
        suspect, self._suspect = self._suspect, None
        if suspect is not None:
            await self._settle(suspect, is_suspect=False)

    async def _settle(self, remaining: KeyRange, *, is_suspect: bool) -> None:
        """Ask all members about a range until there is no tie, and report the verdict.

        With `is_suspect`, and after a tie, the query makes the members decrypt the range and compare it themselves.
        A majority against this node that is not confirmed (`_is_confirmed_outvoted`) counts as a tie.
        """
        known: Differences = {}  # A member that falls silent still differs.
        tie_count = 0
        while not remaining.is_empty:
            others = self._others()
            compared = await self._ask(remaining, others, is_suspect=is_suspect or tie_count > 0)
            known |= compared.differences
            known = {node_id: each for node_id, each in known.items() if node_id in others}
            verdict = self._verdict(known)
            if verdict is Verdict.OUTVOTED and compared.confirms_outvoted:
                self._node.store.note_corruption(Corrupt(OUTVOTED))
                break
            if verdict in (Verdict.TIED, Verdict.OUTVOTED) and not self._node.store.is_corrupt:
                tie_count += 1
                if tie_count == TIES_MAX:
                    # This report makes the node stop serving, until `_report_settled`.
                    self._report_tie(known)
                await asyncio.sleep(RETRY_SECONDS)
            else:
                # This node agrees with the majority, no member has given a digest, or this state is known to be corrupt.
                remaining = KeyRange(compared.keys.last, remaining.last)
                known = {}
        self._report_settled()

    def _report_tie(self, differences: Differences) -> None:
        members = ",".join(node_id for node_id, difference in differences.items() if difference)
        log.critical("the members' states differ", extra={"differs_from": members, "what_to_do": TIED})
        self._node.health.report(Check.STATE_AGREEMENT, TIED)

    def _report_settled(self) -> None:
        if self._node.health.message(Check.STATE_AGREEMENT):
            log.info("the dispute about the state is settled")
        self._node.health.report(Check.STATE_AGREEMENT, "")

    def _others(self) -> dict[str, bool]:
        """Return whether each other member votes, by node id."""
        return {
            peer.node_id: peer.is_voter for peer in self._node.membership.peers() if peer.node_id != self._node.node_id
        }

    def _verdict(self, differences: Differences) -> Verdict:
        voters = {node_id for node_id, is_voter in self._others().items() if is_voter}
        silent_voters = voters - differences.keys()
        return verdict_on([each for each in differences.values() if each is not None], len(silent_voters))

    async def _ask(self, keys: KeyRange, members: Collection[str], *, is_suspect: bool = False) -> _Compared:
        """Compare the start of a range: as many records as one step may hash.

        All digests must cover the same keys, but a member may have far more records there than this node. If this node
        asks for the keys from a to m, and one member hashes only a to f, all members are asked again for a to f.
        """
        node = self._node
        overlay = self._node.store.overlay
        while members and self._is_comparable:
            local = self._digest(keys, scale=1)
            query = Query(local.keys, overlay.applied_index, is_suspect, node.node_id)
            # A member may respond with a later index. So `local` follows all writes, and then has a digest for each index.
            unsubscribe = overlay.subscribe(None, local.follow)
            try:
                found = await together(self._call(node_id, query) for node_id in members)
            finally:
                unsubscribe()
            replies = {node_id: reply for node_id, reply in zip(members, found, strict=True) if reply is not None}
            # All these ranges have the same start, so the least is the shortest.
            keys = min((reply.keys for reply in replies.values()), default=local.keys)
            if keys == local.keys and self._is_comparable:
                differences = _differences(local, replies)
                return _Compared(keys, differences, self._is_confirmed_outvoted(differences, replies))
        return _Compared(keys, {}, confirms_outvoted=False)

    def _is_confirmed_outvoted(self, differences: Differences, replies: Mapping[str, Reply]) -> bool:
        """Tell whether a majority against this node is reliable. Its members might all have the damage of one snapshot.

        So a member that differs from this node must have decrypted the records, and the majority must hold without the
        copies that abstain.
        """
        votes = {name: each for name, each in differences.items() if not replies[name].abstains}
        has_decrypted_difference = any(differences[name] for name, each in replies.items() if each.is_authentic)
        return has_decrypted_difference and self._verdict(votes) is Verdict.OUTVOTED

    async def _call(self, node_id: str, query: Query) -> Reply | None:
        """Return a member's reply once this node has applied its index; None if either takes too long."""
        message = DIGEST_PREFIX + msgpack.encode(query)
        try:
            response = await self._node.peers.call_member(node_id, message, timeout_seconds=RESPONSE_SECONDS_MAX)
        except ClusterError:
            return None
        reply = msgpack.decode(response, type=Reply)
        return reply if await self._await_applied(reply.index) else None

    # -- responding --

    async def serve(self, message: bytes) -> bytes:
        """Respond to the query of another member.

        Raises:
            NotLeader: this node has no digest at the moment.
        """
        query = msgpack.decode(message.removeprefix(DIGEST_PREFIX), type=Query)
        if self._node.store.is_corrupt:
            return msgpack.encode(Reply(query.keys))
        if not (await self._await_applied(query.index) and self._is_comparable):
            raise NotLeader("this node's state is not up to date")
        index = self._node.store.overlay.applied_index
        decrypts = query.is_suspect and not self._node.is_sealed
        try:
            local = self._digest(query.keys, scale=2, decrypts=decrypts)
        except StorageError as error:
            self._node.failure(error)
            raise NotLeader("this node cannot read its state") from error
        if query.is_suspect:
            self._suspect = query.keys
            self._wake.set()
        abstains = self._node.store.overlay.state.is_copy and not self._has_matched(query.sender)
        digest = local.at(index).to_bytes(DIGEST_BYTES)
        return msgpack.encode(Reply(local.keys, index, digest, is_authentic=decrypts, abstains=abstains))

    # -- for comparing and responding --

    @property
    def _is_comparable(self) -> bool:
        node = self._node
        return not (node.store.is_corrupt or node.store.overlay.is_swapping or node.membership.store_fault)

    def _digest(self, keys: KeyRange, *, scale: int, decrypts: bool = False) -> RangeDigest:
        """Hash the start of `keys`, up to `scale` times the size of a step. With `decrypts`, a damaged record raises."""
        overlay = self._node.store.overlay
        covered, records = overlay.read_range(keys, scale * STEP_RECORDS, scale * STEP_BYTES)
        if decrypts:
            self._node.store.check_records(overlay.applied_index, records)
        return RangeDigest(covered, overlay.applied_index, records)

    async def _await_applied(self, index: int) -> bool:
        """Wait until this node has applied an index; return False if that takes too long."""
        for _ in range(round(APPLY_SECONDS_MAX / APPLY_POLL_SECONDS)):
            if self._node.store.overlay.applied_index >= index:
                return True
            await asyncio.sleep(APPLY_POLL_SECONDS)
        return False


def _differences(local: RangeDigest, replies: Mapping[str, Reply]) -> Differences:
    differences: Differences = {}
    for node_id, reply in replies.items():
        if reply.digest:
            differences[node_id] = local.at(reply.index) ^ int.from_bytes(reply.digest)
        else:  # The member's state is corrupt.
            differences[node_id] = None
    return differences


async def _wait(event: asyncio.Event, seconds_max: float) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(seconds_max):
            await event.wait()
