"""Faults that the product once had, and others of their kind: the seeds of two clusters must detect each of them.

As in `tests/simulator/nodes/mutations.py`: each is a context manager, and its docstring says what the broken code would do.
"""

from contextlib import AbstractContextManager
from typing import Final

from conclave.core.node import role_gate
from conclave.core.node.role_gate import RoleGate
from conclave.system.assembly import VaultNode
from tests.simulator.clusters.play import play
from tests.simulator.mutations import Mutation, replaced
from tests.simulator.nodes import mutations as nodes

SEEDS_MAX: Final = 100


def _without_work(name: str) -> AbstractContextManager[None]:
    work = VaultNode.work
    return replaced(VaultNode, "work", lambda self: [row for row in work(self) if row.name != name])


def time_not_steered_at_an_election() -> AbstractContextManager[None]:
    """A leader that checks its state keeps a standby's provisional time. With a slow clock, each entry adds 12 seconds."""
    return _without_work("time of a leader")


def stall_not_noticed() -> AbstractContextManager[None]:
    """A thawed primary acknowledges writes before it has looked for another cluster's claim."""
    return replaced(RoleGate, "notice_stall", lambda *_: None)


def stalled_look_not_repeated() -> AbstractContextManager[None]:
    """A look for a claim counts although the primary was frozen in the middle of it."""
    return replaced(role_gate, "RESTARTS_MAX", 0)


def states_not_compared() -> AbstractContextManager[None]:
    """A record that one member lacks stays missing."""
    return _without_work("comparison")


def leases_not_revoked() -> AbstractContextManager[None]:
    """No job deletes the account of an expired lease."""
    return _without_work("jobs of engines")


MUTATIONS: Final[dict[str, Mutation]] = {
    mutation.__name__: mutation
    for mutation in (
        time_not_steered_at_an_election,
        stall_not_noticed,
        stalled_look_not_repeated,
        states_not_compared,
        leases_not_revoked,
    )
}


def judge(name: str) -> tuple[int | None, str]:
    """Return how many seeds it takes to detect a planted fault, and what they show."""
    return nodes.seeds_until_noticed(MUTATIONS[name], seeds_max=SEEDS_MAX, playing=play)


def judge_all() -> int:
    """Plant every fault, print how each was detected, and return the exit status."""
    return nodes.judge_all(tuple(MUTATIONS), judge)
