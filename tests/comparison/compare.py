"""Compares the old and the new decisions on random sequences: `python -m tests.comparison.compare COUNT`."""

import asyncio
import sys
from collections import Counter
from random import Random
from types import SimpleNamespace as Fake

from conclave.core.node import role_gate
from conclave.core.state.role import Mode, Role
from conclave.core.state.standing import State
from conclave.sdk.errors import InvalidRequest
from conclave.system.backup.archive_settings import ArchiveSettings
from conclave.system.backup.archiving import ownership
from tests.comparison import old_gate, old_ownership

EVENTS = [
    "role",
    "lead",
    "lead",
    "peer",
    "pair",
    "stall",
    "tick",
    "tick",
    "tick",
    "read",
    "read",
    "fail",
    "doubt",
    "resume",
    "end",
]
SOON, SEEN = [], Counter()


def nothing(*_):
    return None


class Driven:
    """A gate with a fake node, which is also its scope."""

    def __init__(self, module):
        self.now, self.peers, self.deferred, self.is_open, self.log, self.jobs = 0, [], [], False, [], [False]
        self.holds_writes, self.condition = False, ""
        store = Fake(gate=self, overlay=Fake(proposed_keys=lambda _: ()))
        node = Fake(
            role=Role(),
            store=store,
            pipeline=Fake(planner=Fake()),
            publish=nothing,
            node_id="a",
            health=self,
            membership=Fake(peers=lambda: self.peers),
        )
        self.gate = module.RoleGate(node, nothing, self.changed, lambda: self.now)
        self.gate._check = lambda is_ordinary: is_ordinary
        self.facts, self.defer = getattr(self.gate, "standing", self.gate), self.deferred.append

    def child(self):
        return Fake(end=nothing, spawn=self.log.append)

    def hold_writes(self, is_held):
        self.holds_writes = is_held

    def report(self, _, message):
        self.condition = message

    def changed(self):
        if self.jobs[-1] != self.gate.allows_jobs:
            self.jobs.append(self.gate.allows_jobs)

    def step(self, event, n):
        gate, facts = self.gate, self.facts
        match event:
            case "role":
                gate._use(Role([Mode.DISABLED, Mode.SECONDARY, Mode.PRIMARY][min(n, 2)]))
            case "lead" if not self.is_open:
                gate.notice_stall()
                self.is_open = True
                gate.watch_claims(self)
            case "lead" if n < 3:
                self.is_open = False
                while self.deferred:
                    self.deferred.pop()()
            case "peer":
                status = Fake(is_confirmed_primary=n > 0, is_cut_off=n == 1)
                self.peers = [Fake(is_leader=True, node_id="b", snapshots=status, last_contact_seconds=n)]
            case "pair":
                facts.has_secondaries = n > 1
            case "stall":
                self.now += 2 * n
            case "tick":
                self.now += 5 * n
                gate._awake_seconds += 5 * n
                gate._tick()
            case "read" if self.is_open:
                gate.confirm(facts.check_count - (n == 0))
            case "resume" if self.is_open and n < 4:
                gate.resume(facts.check_count - (n == 0))
            case "doubt" if self.is_open and n < 4:
                state = State.EMPTIED if n % 2 else State.DISPUTED
                gate.raise_doubt(state.reason if facts is gate else state)
            case "fail":
                gate.note_failed_read()
            case "end":
                gate._release()
        while SOON:
            SOON.pop()()
        waits = gate.reason_to_wait(True), gate.reason_to_wait(False), gate.may_have_successor(), self.holds_writes
        return waits, gate.doubt, facts.is_confirmed, facts.is_cut_off, self.condition, self.log, self.jobs


def compare_claims(pick):
    def header():
        return Fake(
            owner=pick("abc"),
            generation=pick([1, 2, 3]),
            stored_generation=pick([0, 1]),
            claims=(pick([1, 2]),),
            last=Fake(time_ns=pick([5, 6])),
        )

    def flag():
        return pick([False, True])

    def giving(value):
        async def give(*_):
            return value

        return give

    settings = ArchiveSettings(
        url=pick("uv"),
        owner=pick("ab"),
        generation=pick([0, 1, 2, 3]),
        replaced_claim=pick([0, 1]),
        ignores_pause=flag(),
        is_behind=flag(),
    )
    archive = Fake(
        head=giving(pick([None, Fake(header=header())])), newest=giving(header()), store=Fake(url=lambda: "u")
    )
    vault = Fake(
        membership=Fake(cluster_id="a", cluster_version=pick([lambda: 1, lambda: 8])),
        jobs=Fake(is_paused=flag()),
        role=Fake(is_secondary=flag()),
    )
    working, flags, results = giving(flag()), {"takes_over": flag(), "is_forced": flag()}, []
    for module in (old_ownership, ownership):
        module._has_working_primary = working
        try:
            module.owned(vault, archive, settings, **flags).send(None)
        except (StopIteration, InvalidRequest) as end:
            results.append(end.args)
    assert results[0] == results[1]


if __name__ == "__main__":
    loop = Fake(call_soon=SOON.append, call_later=lambda *_: Fake(cancel=nothing))
    asyncio.get_running_loop = lambda: loop
    for seed in range(int(sys.argv[1])):
        random, old, new = Random(seed), Driven(old_gate), Driven(role_gate)
        for each in [
            ("role", 2),
            ("pair", seed % 8),
            *((it, random.getrandbits(3)) for it in random.choices(EVENTS, k=30)),
        ]:
            assert (a := old.step(*each)) == (b := new.step(*each)), (seed, each, a, b)
        SEEN[new.facts.state.name] += 1
        compare_claims(random.choice)
    sys.stdout.write(f"equal; last states: {SEEN}\n")
