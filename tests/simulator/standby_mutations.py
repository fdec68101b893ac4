"""Faults planted in the leader's check of prepared writes: the seeds of `standbys.py` must detect each of them.

As in `tests/simulator/nodes/mutations.py`: each is a context manager, and its docstring says what the broken code would do.
"""

from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import Any, Final

from msgspec import structs

from conclave.core.login.lockout import Lockouts
from conclave.core.node.execution import Settled
from conclave.core.node.validation import Validation
from conclave.core.prepared.messages import PreparedWrite, Verdict
from conclave.core.prepared.read_set import ReadSet, ReadSetCheck
from conclave.storage.state.transaction import Transaction
from tests.simulator.mutations import Mutation, replaced
from tests.simulator.nodes import mutations as nodes
from tests.simulator.standbys import play

SEEDS_MAX: Final = 10


def _checked_with(**emptied: Any) -> AbstractContextManager[None]:
    holds = ReadSetCheck.holds

    def partly(self: ReadSetCheck, read_set: ReadSet, batch: Transaction) -> bool:
        return holds(self, structs.replace(read_set, **emptied), batch)

    return replaced(ReadSetCheck, "holds", partly)


def tags_ignored() -> AbstractContextManager[None]:
    """The records that a handler has read may have changed."""
    return _checked_with(tags={})


def cached_areas_ignored() -> AbstractContextManager[None]:
    """Policies, mounts and entities may have changed."""
    return _checked_with(areas=set())


def lag_ignored() -> AbstractContextManager[None]:
    """Only proposed changes of a cached area count, as if the standby had applied every committed entry."""
    return replaced(ReadSetCheck, "_last_change", lambda *_: 0)


def earlier_writes_of_the_batch_ignored() -> AbstractContextManager[None]:
    """Each write is checked against the state before its batch."""
    holds = ReadSetCheck.holds

    def alone(self: ReadSetCheck, read_set: ReadSet, _batch: Transaction) -> bool:
        return holds(self, read_set, Transaction(self._overlay, uncommitted=True))

    return replaced(ReadSetCheck, "holds", alone)


def request_id_not_recorded() -> AbstractContextManager[None]:
    """The log does not tell that a batch has happened."""
    commit = Validation.commit

    def nameless(self: Validation, writes: Sequence[PreparedWrite], _id: bytes, done: Settled, origin: str) -> None:
        commit(self, writes, b"", done, origin)

    return replaced(Validation, "commit", nameless)


@contextmanager
def lockouts_ignored() -> Iterator[None]:
    """A prepared login succeeds whatever the leader has counted or stored."""
    with replaced(Lockouts, "has_failures", lambda *_: False), replaced(Lockouts, "_store", lambda *_: None):
        yield


def time_ignored() -> AbstractContextManager[None]:
    """A write may be of any age, or from the future."""
    verdict_on = Validation._verdict_on

    def timeless(self: Validation, write: PreparedWrite, batch: Transaction, rules: bytes, _now_ns: int) -> Verdict:
        return verdict_on(self, write, batch, rules, write.time_ns)

    return replaced(Validation, "_verdict_on", timeless)


MUTATIONS: Final[dict[str, Mutation]] = {
    mutation.__name__: mutation
    for mutation in (
        tags_ignored,
        cached_areas_ignored,
        lag_ignored,
        earlier_writes_of_the_batch_ignored,
        request_id_not_recorded,
        lockouts_ignored,
        time_ignored,
    )
}


def judge(name: str) -> tuple[int | None, str]:
    """Return how many seeds it takes to detect a planted fault, and what they show."""
    return nodes.seeds_until_noticed(MUTATIONS[name], seeds_max=SEEDS_MAX, playing=play)


def judge_all() -> int:
    """Plant every fault, print how each was detected, and return the exit status."""
    return nodes.judge_all(tuple(MUTATIONS), judge)
