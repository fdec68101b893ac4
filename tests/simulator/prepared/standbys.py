"""Whole vaults under virtual time whose standbys prepare writes, while they lag, clocks differ and leaders die.

Each client plays one contest again and again (`contests.py`), and judges its responses. Beside the faults of `vaults.py`:

* entries reach a standby late, while its own batches reach the leader at once;
* the clocks of nodes differ by milliseconds or by a minute, and are set while they run;
* a standby's steady clock jumps, so that it is ahead of the cluster's time until the timekeeper has slowed it down;
* the leader commits a batch, and then loses the connection or dies before it replies;
* the leader is cut off just when it proposes a batch.
"""

import asyncio
import datetime as dt
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import msgspec

from conclave.core.node.execution import Settled
from conclave.core.node.forwarding import Reply
from conclave.core.node.validation import AGE_NS_MAX
from conclave.core.prepared.messages import PreparedWrite, Verdict, Verdicts
from conclave.core.request.outcomes import Outcome
from conclave.core.request.pacing import Pacer
from conclave.sdk.engine import Operation, Response
from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied, TooManyRequests
from conclave.telemetry.metrics import LabelledCounter
from tests.simulator.nodes.disturbances import depose
from tests.simulator.nodes.faults import Faults
from tests.simulator.nodes.loop import Stuck
from tests.simulator.nodes.server import Server
from tests.simulator.nodes.world import Broken
from tests.simulator.play import Outcome as Played
from tests.simulator.prepared.contests import CONTESTS, SETUP, Client, Contest, Unsettled
from tests.simulator.production import VaultServer
from tests.simulator.vaults import VaultWorld

PLAY_SECONDS: Final = 2.5
SKEWS_SECONDS: Final = (0.02, 0.5, 60.0)
"""A clock is wrong by up to one of these."""
LOST_REPLY_SHARE: Final = 0.1
DEPOSE_SHARE: Final = 0.01


class StandbyServer(VaultServer):
    """One machine whose world hears what becomes of batches."""

    world: StandbyWorld

    def _build(self) -> None:
        super()._build()
        commit, find = self.vault.validation.commit, self.vault.execution.outcome
        self.world.counters.append(self.vault.pipeline.metrics.prepared_writes)
        self.world.watch_pacer(self.vault.pacer, lambda: "leader" if self.vault.leads else "standby")

        def watched(writes: Sequence[PreparedWrite], request_id: bytes, done: Settled, origin: str) -> None:
            self.world.checked_in[request_id] = self.node.term
            if self.world.happens(DEPOSE_SHARE, "deposed with a batch"):
                self.world.loop.in_world(0, lambda: self.world.keep(depose(self.world), "depose"))
            commit(writes, request_id, partial(self.world.reply, self, writes, done), origin)

        def outcome(request_id: bytes, after_index: int) -> bytes | Reply:
            found, term = find(request_id, after_index), self.world.checked_in.get(request_id)
            if isinstance(found, bytes) and term is not None:
                self.world.note("same leader" if term == self.node.term else "next leader", "knows a batch")
            return found

        vars(self.vault.validation)["commit"] = watched
        vars(self.vault.execution)["outcome"] = outcome


class StandbyWorld(VaultWorld):
    """Three vaults, and a client for each contest.

    Attributes:
        checked_in: the term in which a leader got a batch, by its request id.
        counters: the metric `prepared_writes` of each process so far.
        leader_share: of the rounds whose bursts go to the leader.
    """

    machines = StandbyServer
    rejections = (InvalidRequest, NotFound, PermissionDenied, TooManyRequests)
    option = "--standbys "
    leader_share = 0.2

    def __init__(self, seed: int, trace: Callable[[str], None] | None = None) -> None:
        super().__init__(seed, trace)
        self.faults = Faults(disturb_seconds=self.random.choice([1.0, 3.0]), drift=self.random.choice([0.0, 0.02]))
        self.checked_in: dict[bytes, int] = {}
        self.counters: list[LabelledCounter] = []
        self.is_playing = False

    def server(self, faults: Faults) -> Server:
        """Return a new machine that runs nothing yet."""
        made = super().server(faults)
        assert isinstance(made, StandbyServer), "it is of `machines`"
        made.world = self
        self._set_clock(made)
        return made

    def _set_clock(self, server: Server) -> None:
        server.date_offset = dt.timedelta(seconds=self.random.uniform(-1, 1) * self.random.choice(SKEWS_SECONDS))

    def happens(self, chance: float, fault: str) -> bool:
        """Tell whether a fault happens now, and note it. None does before the contests, or after the healing."""
        is_due = self.is_playing and not self.is_healing and self.random.random() < chance
        if is_due:
            self.note(fault, "")
        return is_due

    def watch_pacer(self, pacer: Pacer, role: Callable[[], str]) -> None:
        """Note each write that a process defers."""
        defer = pacer.defer

        def noted(write: Callable[[], None], *, is_costly: bool) -> None:
            self.note(f"deferred by a {role()}", "")
            defer(write, is_costly=is_costly)

        vars(pacer)["defer"] = noted

    async def lag(self) -> None:
        """Delay what the leader sends to one standby after the other, and set clocks."""
        while not self.is_healing:
            leader, standby = self.leader, self.any_server()
            way = (leader.name if leader else "", standby.name)
            self.network.slow[way] = self.random.uniform(0.02, 0.15)
            if self.random.random() < 0.4:
                self._set_clock(self.any_server())
            if standby is not leader and self.random.random() < 0.3:
                standby.process.jump(self.random.uniform(0.3, 0.9))
            await asyncio.sleep(self.random.uniform(0.2, 1.0))
            self.network.slow.pop(way, None)

    def reply(
        self, leader: VaultServer, writes: Sequence[PreparedWrite], done: Settled, outcome: Outcome | Reply
    ) -> None:
        """Note the verdicts on a batch, and now and then lose them. No client can see the age of a committed write."""
        if isinstance(outcome, Response):
            found = msgspec.msgpack.decode(outcome.raw or b"", type=Verdicts)
            self.note("mixed batch" if len(set(found.verdicts)) > 1 else "batch", f"at {leader.name}: {found.verdicts}")
            for write, verdict in zip(writes, found.verdicts, strict=True):
                if verdict is Verdict.COMMITTED and found.time_ns - write.time_ns > AGE_NS_MAX:
                    self.checkers.fail(
                        f"{leader.name} commits a write of {(found.time_ns - write.time_ns) / 1e9} s ago"
                    )
            if found.verdicts.count(Verdict.COMMITTED) > 1:
                self.note("shared batch", f"at {leader.name}")
            if Verdict.COMMITTED in found.verdicts and self.happens(LOST_REPLY_SHARE, "lost reply"):
                self.loop.in_world(0, partial(self._lose_replies, leader))
        done(outcome)

    def _lose_replies(self, leader: VaultServer) -> None:
        if self.all_serve() and self.random.random() < 0.25:
            leader.crash(loses_power=False)
            self.loop.in_world(0.3, lambda: leader.is_up or leader.restart())
        else:
            for other in self.servers:
                self.network.break_between(leader.name, other.name)

    async def compete(self, contest: Contest) -> None:
        """Play one contest until the world has healed, and once more. Then look for its writes."""
        client, is_last = Client(self, contest.__name__), False
        while not is_last:
            await asyncio.sleep(self.random.uniform(0.0, 0.2))
            client.begin_round(self.leader_share)
            is_last = self.is_healing
            try:
                await contest(client)
            except Unsettled:
                is_last = False
            else:
                self.note("contest", contest.__name__)
        await client.look_back()


def play(
    seed: int,
    *,
    play_seconds: float = PLAY_SECONDS,
    trace: Callable[[str], None] | None = None,
    kind: type[StandbyWorld] = StandbyWorld,
) -> Played:
    """Play one seed: faults first, then healing, after which every contest must come to its end."""
    world = kind(seed, trace=trace)
    failure = ""
    try:
        world.run(_story(world, play_seconds))
    except (Broken, Stuck) as error:
        failure = str(error)
    for counter in world.counters:
        world.happened.update({f"{verdict} for a {origin}": n for (origin, verdict), n in counter.values.items()})
    counts = world.checkers.writes, world.checkers.reads, len(set(world.checked_in.values()))
    return Played(seed, failure, world.hash, 1000 * world.loop.world_time(), *counts, dict(world.happened), kind.option)


async def _story(world: StandbyWorld, play_seconds: float) -> None:
    await world.begin()
    for path, fields in SETUP.items():
        outcome = await world.ask(world.servers[0], Operation.UPDATE, path, fields)
        assert isinstance(outcome, Response), outcome
    world.is_playing = True
    clients = [world.loop.create_task(world.compete(contest)) for contest in CONTESTS]
    world.keep(world.disturb(), "disturb")
    world.keep(world.lag(), "lag")
    await world.wait(play_seconds)
    await world.heal()
    await world.wait_until(lambda: all(each.done() for each in clients), 60, "not every contest ends")
    await asyncio.gather(*clients)
    world.check()
