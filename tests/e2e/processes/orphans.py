"""No account without a lease, and no lease without an account, whatever dies: rounds of faults on real nodes and an
external system (`lenders/`).

In each round clients borrow accounts through all nodes (`borrowers.py`), while the leader is killed, frozen or cut off, and
the system stops, crashes and starts. Then all is mended, and what the system holds is compared with the leases
(`ledger.py`). All rounds leave some leases behind; at the end they are revoked, and no account may be left.

What happens in a round depends on its seed alone: `planned` decides, `Orphans` does it.
"""

import asyncio
import contextlib
import random
import signal
import time
from collections import Counter
from collections.abc import Callable, Iterator
from enum import StrEnum
from pathlib import Path
from typing import Final

from msgspec import Struct

from tests.e2e.processes.borrowers import Borrower
from tests.e2e.processes.ledger import GRACE_SECONDS, OUTLIVED_SECONDS_MAX, Ledger
from tests.e2e.processes.lenders import LENDERS
from tests.e2e.processes.lenders.base import TTLS, Away, Lender, Outage
from tests.e2e.processes.load import places_of
from tests.e2e.processes.wires import Wires, both_ways
from tests.support.harness import Cluster, Node

NAMES: Final = ("a", "b", "c")
LOOK_SECONDS: Final = 0.25
"""How often the accounts are looked at."""
HANGING_SECONDS: Final = 1.0
"""A system that takes longer for a response counts as away until then."""
LONG_SECONDS: Final = 14.0
"""Longer than anybody waits for a response of the system."""
LONG_ROUNDS: Final = 10
"""In one of so many rounds the leader is frozen for that long, or the system hangs."""


class Loss(StrEnum):
    """How a round loses the leader."""

    KILL = "kill"
    FREEZE = "freeze"
    CUT_OFF = "cut off"


class Plan(Struct, frozen=True):
    """What happens in a round; moments are seconds from its begin."""

    loss: Loss
    lost_at: float
    found_at: float
    outage: Outage
    down_at: float
    up_at: float


class Round(Struct, frozen=True):
    """One round: its plan, and how leases and accounts differed at its end."""

    number: int
    plan: Plan
    differences: list[str]


def planned(seed: int, number: int) -> Plan:
    """Return what happens in a round. Each kind of loss comes in its turn, and so does a system that stays up."""
    chooser = random.Random(f"{seed}/{number}")
    loss = list(Loss)[(seed + number) % len(Loss)]
    lost_at, down_at = chooser.uniform(0.2, 1.5), chooser.uniform(0.2, 2.5)
    outage = chooser.choice(list(Outage))
    away_seconds, down_seconds = chooser.uniform(0.5, 2.5), chooser.uniform(0.1, 2.0)
    if number % LONG_ROUNDS == LONG_ROUNDS - 1:
        if number // LONG_ROUNDS % 2:
            loss, away_seconds = Loss.FREEZE, LONG_SECONDS
        else:
            outage, down_seconds = Outage.HANG, LONG_SECONDS
    return Plan(loss, lost_at, lost_at + away_seconds, outage, down_at, down_at + down_seconds)


class Watch:
    """Looks at the accounts of the system again and again.

    Attributes:
        accounts: until when the system accepts the password of each.
        up_since: the system has answered since then; infinite while it does not.
    """

    def __init__(self, lender: Lender, ledger: Ledger) -> None:
        self.accounts: dict[str, float] = {}
        self.up_since = float("inf")
        self._lender, self._ledger = lender, ledger
        self._turn = asyncio.Lock()

    async def run(self) -> None:
        """Look until cancelled."""
        while True:
            await self.look()
            await asyncio.sleep(LOOK_SECONDS)

    async def look(self) -> bool:
        """Look once; False if the system does not answer."""
        async with self._turn:
            asked_at = time.time()
            try:
                self.accounts = await self._lender.accounts()
            except Away:
                self.up_since = float("inf")
                return False
            has_hung = time.time() - asked_at > HANGING_SECONDS
            self.up_since = time.time() if has_hung else min(self.up_since, asked_at)
            self._ledger.look(self.accounts, asked_at, self.up_since)
            return True


class Orphans:
    """A cluster and a system under faults."""

    def __init__(self, cluster: Cluster, lender: Lender, wires: Wires, seed: int) -> None:
        self.ledger = Ledger()
        self.rounds: list[Round] = []
        self._cluster, self._lender, self._wires, self._seed = cluster, lender, wires, seed
        self._watch = Watch(lender, self.ledger)
        self._places = places_of(cluster.nodes)

    async def play(self, rounds: int, say: Callable[[str], None]) -> None:
        """Play rounds, then revoke what is left; ends at the first round in which something was wrong."""
        watching = asyncio.create_task(self._watch.run())
        for number in range(rounds):
            plan = planned(self._seed, number)
            await self._play_round(number, plan)
            self.rounds.append(Round(number, plan, await self._compared()))
            say(
                f"round {number}: {described(plan)}: {len(self._watch.accounts)} accounts at the end, "
                f"outlived {self.ledger.outlived_seconds:.1f} s so far"
            )
            if self.complaints:
                break
        else:
            await self._end()
        watching.cancel()
        await asyncio.wait([watching])
        await self._lender.aclose()

    async def _play_round(self, number: int, plan: Plan) -> None:
        ends = asyncio.Event()
        clients = [
            Borrower(
                self._places, self._cluster.token, self._lender, self.ledger,
                random.Random(f"{self._seed}/{number}/{client}"),
            )
            for client in range(self._lender.clients)
        ]  # fmt: skip
        async with asyncio.TaskGroup() as group:
            for client in clients:
                group.create_task(client.run(ends))
            try:
                await asyncio.to_thread(self._harm, plan)
            finally:
                ends.set()
        await asyncio.to_thread(self._cluster.wait_whole)

    @property
    def complaints(self) -> list[str]:
        """Everything that was wrong."""
        return [*self.ledger.complaints, *(each for played in self.rounds for each in played.differences)]

    def report(self) -> str:
        """Return what happened, for people."""
        responses = ", ".join(f"{count} times {response}" for response, count in sorted(self.ledger.responses.items()))
        losses = Counter(each.plan.loss.value for each in self.rounds)
        outages = Counter(each.plan.outage.value for each in self.rounds)
        lines = [
            f"{len(self.rounds)} rounds; leaders: {dict(losses)}; system: {dict(outages)}",
            responses,
            f"an account outlived its lease by {self.ledger.outlived_seconds:.1f} s at most while the system was up",
            *(f"WRONG: {complaint}" for complaint in self.complaints),
            f"{len(self.complaints)} complaints" if self.complaints else "no orphans",
        ]
        return "\n".join(lines)

    # -- faults --

    def _harm(self, plan: Plan) -> None:
        """Do what is planned, each thing at its moment."""
        leader = self._cluster.leader()
        actions: list[tuple[float, Callable[[], None]]] = [
            (plan.lost_at, lambda: self._lose(leader, plan.loss)),
            (plan.found_at, lambda: self._find(leader, plan.loss)),
        ]
        if plan.outage is not Outage.NONE:
            actions += [
                (plan.down_at, lambda: self._lender.take_down(plan.outage)),
                (plan.up_at, lambda: self._lender.bring_up(plan.outage)),
            ]
        began_at = time.monotonic()
        for moment, action in sorted(actions, key=lambda each: each[0]):
            time.sleep(max(0.0, began_at + moment - time.monotonic()))  # the plan says when
            action()

    def _lose(self, leader: Node, loss: Loss) -> None:
        if loss is Loss.KILL:
            leader.end(signal.SIGKILL)
        elif loss is Loss.FREEZE:
            leader.send(signal.SIGSTOP)
        else:
            self._wires.cut(*both_ways(leader.name, *(name for name in NAMES if name != leader.name)))

    def _find(self, leader: Node, loss: Loss) -> None:
        if loss is Loss.KILL:
            leader.start()
            self._cluster.unseal(leader)
        elif loss is Loss.FREEZE:
            leader.send(signal.SIGCONT)
        else:
            self._wires.heal()

    # -- the judgement --

    async def _compared(self) -> list[str]:
        """Compare leases with accounts until they agree, and return how they differ if they do not in time."""
        ends_at = time.time() + OUTLIVED_SECONDS_MAX + GRACE_SECONDS
        while True:
            now = time.time()
            is_up = await self._watch.look()
            leases = await asyncio.to_thread(self._leases)
            differences = self.ledger.differences(leases, self._watch.accounts.keys(), now) if is_up else ["it is away"]
            if not differences:
                self.ledger.forget(leases)
                return []
            if time.time() > ends_at:
                return differences
            await asyncio.sleep(LOOK_SECONDS)

    def _leases(self) -> set[str]:
        found: set[str] = set()
        for role in TTLS:
            path = f"{self._lender.mount(role)}/creds/{role}"
            leader = self._cluster.leader()
            status, response = leader.request("GET", f"sys/leases/lookup/{path}?list=true", token=self._cluster.token)
            assert status in (200, 404), response
            found |= {f"{path}/{name}" for name in response["data"]["keys"]} if status == 200 else set()
        return found

    async def _end(self) -> None:
        """Revoke all leases; no account may be left."""
        for loan in self.ledger.loans.values():
            loan.lives_until = 0.0
        request = self._cluster.leader().request
        for mount in set(map(self._lender.mount, TTLS)):
            path = f"sys/leases/revoke-prefix/{mount}"
            status, response = await asyncio.to_thread(request, "PUT", path, {}, self._cluster.token, 60)
            assert status in (202, 204), response  # 202: the revocation of many leases continues after the response
        self.ledger.complaints += await self._compared()
        self.ledger.complaints += [f"{name} is left at the end" for name in self._watch.accounts]


def described(plan: Plan) -> str:
    """Return a plan in words."""
    text = f"{plan.loss} the leader from {plan.lost_at:.1f} to {plan.found_at:.1f} s"
    if plan.outage is Outage.NONE:
        return f"{text}; the system stays up"
    return f"{text}; {plan.outage} the system from {plan.down_at:.1f} to {plan.up_at:.1f} s"


@contextlib.contextmanager
def lending(directory: Path, seed: int, kind: str = "postgresql") -> Iterator[Orphans]:
    """Yield a cluster that lends accounts of one of the `LENDERS`, and end both."""
    with LENDERS[kind]() as lender, Wires(NAMES) as wires, contextlib.ExitStack() as stack:
        cluster = Cluster(directory)
        wires.connect(cluster.nodes)
        stack.callback(cluster.stop)
        cluster.start()
        _configure(cluster, lender)
        yield Orphans(cluster, lender, wires, seed)


def _configure(cluster: Cluster, lender: Lender) -> None:
    leader = cluster.leader()
    for path, body in lender.settings():
        status, response = leader.request("POST", path, body, cluster.token)
        assert status in (200, 204), response
