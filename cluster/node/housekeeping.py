"""The periodic work of a node, outside of any request.

Every node announces itself, compacts its log, closes unused snapshots and renews its certificate. A leader also judges its
members, promotes learners, removes dead members (if enabled), records new addresses, and offers a
snapshot again if its receiver went silent. While it is sealed or unhealthy, it hands leadership to a fitter node.

An *announcement* tells the peers how far this node's log reaches, whether it is sealed, and which faults it has. The *roster*
keeps the announcements of all members. A *fitter* node has a better rank, which follows from its seal and its faults
(`cluster/succession.py`).

Four tasks share this work. The tasks for the log and the certificate run once a second. The other two run ten times a second
while the node is *awake*. In an idle, healthy cluster the node *rests* instead (`_may_rest`): `_check_leadership` then runs
once a second, and `_check_members` not at all. The rest ends when `_check_leadership` finds work, or with a call of `wake`.
"""

import asyncio
import contextlib
import datetime as dt
import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from conclave.cluster.errors import ClusterError
from conclave.cluster.features import TOO_OLD
from conclave.cluster.health import LeaderWatch, Severity, fault_of
from conclave.cluster.membership.renewal import Renewal
from conclave.cluster.membership.roster import Roster
from conclave.cluster.node.dispatch import Links
from conclave.cluster.node.member_changes import SUCCESSOR_CONTACT_SECONDS_MAX, Members
from conclave.cluster.replica import NodeState, Peer, StateMachine
from conclave.cluster.replication.compaction import LogFacts, compaction_index
from conclave.cluster.replication.driver import Driver
from conclave.cluster.replication.persistence import Compact, Writer
from conclave.cluster.replication.snapshot_transfer import SnapshotSender
from conclave.cluster.succession import HandOver, Rank, rank_of
from conclave.cluster.transport.frames import Announce
from conclave.storage.wal.store import LogStore

log = logging.getLogger(__name__)

ROUND_SECONDS: Final = 0.1
SLOW_ROUND_SECONDS: Final = 1.0
CUT_ENTRIES: Final = 512
"""Entries compacted by one job of the writer, so that appends need not wait long."""


class Housekeeping:
    """The periodic work of one node; owned, and stopped, by `Components` in `components.py`."""

    def __init__(
        self,
        *,
        driver: Driver,
        links: Links,
        members: Members,
        renewal: Renewal,
        roster: Roster,
        sender: SnapshotSender,
        writer: Writer,
        log: LogStore,
        machine: StateMachine,
        announcement: Callable[[], Announce],
        leader_watch: LeaderWatch,
        trailing_entries: int,
        clock: Callable[[], float],
        utc_now: Callable[[], dt.datetime],
    ) -> None:
        self._driver = driver
        self._links = links
        self._members = members
        self._renewal = renewal
        self._roster = roster
        self._sender = sender
        self._writer = writer
        self._log = log
        self._machine = machine
        self._announcement = announcement
        self._trailing_entries = trailing_entries
        self._clock = clock
        self._utc_now = utc_now
        self._tasks: list[asyncio.Task[None]] = []
        self._in_snapshot_since: dict[int, float] = {}  # by Raft id: when the member's present offer was first seen
        self._is_compacting = False
        self._is_awake = asyncio.Event()
        self._checked_index = 0  # the commit index at the last check
        self._hand_over = HandOver()
        self._leader_watch = leader_watch

    def start(self) -> None:
        loop = asyncio.get_running_loop()
        self._tasks = [
            loop.create_task(self._repeat(self._check_leadership, self._pause), name="leadership housekeeping"),
            loop.create_task(
                self._repeat(self._check_members, self._pause_until_awake), name="membership housekeeping"
            ),
            loop.create_task(self._repeat(self._check_log, _slow_pause), name="log housekeeping"),
            loop.create_task(self._repeat(self._renewal.attempt, _slow_pause), name="certificate renewal"),
        ]

    async def stop(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def wake(self) -> None:
        """End the rest: a role, the members or this node's announcement has changed."""
        self._is_awake.set()

    async def _repeat(self, work: Callable[[], Awaitable[None]], pause: Callable[[], Awaitable[None]]) -> None:
        while not self._driver.is_halted:
            try:
                await work()
            except ClusterError as error:
                log.debug("tried again soon", extra={"reason": str(error)})
            except Exception:  # the edge of this loop: one failing task must not stop the others
                log.exception("periodic work failed")
            await pause()

    async def _pause(self) -> None:
        # A resting node pauses for a slow round, unless `wake` ends its rest earlier.
        if self._is_awake.is_set():
            await asyncio.sleep(ROUND_SECONDS)
            return
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(SLOW_ROUND_SECONDS):
                await self._is_awake.wait()

    async def _pause_until_awake(self) -> None:
        await asyncio.sleep(ROUND_SECONDS)
        await self._is_awake.wait()

    def _may_rest(self, now: float) -> bool:
        """Tell whether this node is healthy, has seen no new commit, and as a leader has no member to look after."""
        driver = self._driver
        own = self._announcement()
        if driver.commit_index != self._checked_index or fault_of(own.conditions):
            return False
        if not driver.is_leader:
            return True
        return not own.is_sealed and self._roster.is_settled(now, commit=driver.commit_index)

    # -- leadership --

    async def _check_leadership(self) -> None:
        now = self._clock()
        is_connected = self._links.reaches_leader()
        # A member whose release is too old to talk to may explain why no leader is reachable. That is reported at once.
        finding = TOO_OLD if not is_connected and self._roster.has_member_below_floor() else ""
        self._leader_watch.observe(now, is_connected=is_connected, finding=finding)

        # Update the roster, and judge the health of all members.
        matches = self._driver.matches()  # each member's last log index; empty unless this node leads
        own = rank_of(self._announcement())
        self._roster.announced(self._roster.raft_id, self._announcement())
        self._roster.watch(now, leads=self._driver.node_state is NodeState.LEADER)
        wall_clock_ns = int(self._utc_now().timestamp() * 1e9)
        changed = self._roster.assess(matches, self._driver.commit_index, now=now, wall_clock_ns=wall_clock_ns)

        if self._may_rest(now):
            self._is_awake.clear()
        else:
            self._is_awake.set()
        self._checked_index = self._driver.commit_index

        # A node with a fault waits longer before it starts an election, so that a fitter voter wins.
        # `WARNING` is the best severity: a node without any condition has it, too (`rank_of`).
        has_fault = own.severity is not Severity.WARNING
        self._driver.defers_campaign = has_fault and self._roster.has_fitter_voter(own, now)

        if not self._driver.is_leader:
            return
        for peer in changed:
            _log_health(peer)
        self._offer_snapshots_again(now)
        if not self._driver.is_handing_over and self._hand_over.is_due(own, self._driver.term, now):
            self._hand_over_to_fitter(own, matches, now)

    def _hand_over_to_fitter(self, own: Rank, matches: Mapping[int, int], now: float) -> None:
        found = self._roster.fitter_successors(own, matches, now=now, contact_seconds_max=SUCCESSOR_CONTACT_SECONDS_MAX)
        if found:
            self._hand_over.tried(own, now)
            self._driver.transfer(found[0])  # The best successor comes first.

    def _offer_snapshots_again(self, now: float) -> None:
        # A receiver requests the pieces of a snapshot itself. If it stops, Raft is told that the transfer has failed. Raft
        # then probes that member, and offers the snapshot again.
        receivers = self._driver.peers_in_snapshot()
        self._in_snapshot_since = {peer: self._in_snapshot_since.get(peer, now) for peer in receivers}
        for peer, since in self._in_snapshot_since.items():
            if self._sender.is_silent(peer, since):
                self._driver.snapshot_failed(peer)
                self._in_snapshot_since[peer] = now

    async def _check_members(self) -> None:
        # `is_leader` holds from the election on. `NodeState.LEADER` follows once the entries of earlier terms are applied.
        if self._driver.node_state is NodeState.LEADER:
            await self._members.promote_chosen(self._clock())
            await self._members.remove_dead(self._clock())
            await self._members.correct_addresses()

    # -- the log --

    async def _check_log(self) -> None:
        # Before it compacts the log, this task also sends the announcement and closes an unused snapshot.
        self._links.announce()
        self._sender.expire(has_receiver=bool(self._driver.peers_in_snapshot()))
        if self._is_compacting:
            return
        # `retained` and `cap` are the indexes at which the newest `TRAILING_BYTES` and `HARD_CAP_BYTES` of the log begin.
        # `pinned` is the index of a snapshot in transfer. `replication/compaction.py` says what the log keeps for each of
        # them.
        facts = LogFacts(
            first=self._log.first_index,
            last=self._log.last_index,
            durable=self._machine.durable_index,
            retained=self._driver.retained_first,
            cap=self._driver.cap_first,
            matches=tuple(self._driver.active_matches()),
            pinned=self._sender.pinned_index,
        )
        index = compaction_index(facts, trailing_entries=self._trailing_entries)
        if index is not None:
            self._is_compacting = True
            self._compact(index)

    def _compact(self, index: int) -> None:
        """Compact the log up to an index, in steps."""
        step_index = min(index, self._log.first_index - 1 + CUT_ENTRIES)

        def done() -> None:
            if step_index < index and not self._driver.is_halted:
                self._compact(index)
            else:
                self._is_compacting = False

        self._writer.submit(Compact(step_index), done)


async def _slow_pause() -> None:
    await asyncio.sleep(SLOW_ROUND_SECONDS)


def _log_health(peer: Peer) -> None:
    if peer.is_healthy:
        log.info("a member is healthy", extra={"node_id": peer.node_id})
    elif peer.keeps_up:
        reason = fault_of(peer.conditions) or "it is sealed"
        log.warning("a member is not healthy", extra={"node_id": peer.node_id, "reason": reason})
    else:
        silent_seconds = None if peer.last_contact_seconds is None else round(peer.last_contact_seconds, 1)
        log.warning(
            "a member is not healthy",
            extra={"node_id": peer.node_id, "silent_seconds": silent_seconds, "last_index": peer.last_index},
        )
