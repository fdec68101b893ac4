"""Faults planted in the way of a write: the seeds of `standbys.py` and of `workers.py` must detect them.

As in `tests/simulator/nodes/mutations.py`: each is a context manager, and its docstring says what the broken code would do.
"""

from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import Any, Final

from msgspec import structs

from conclave.core.login import lockout
from conclave.core.login.lockout import Lockouts
from conclave.core.node import validation
from conclave.core.node.execution import Execution, Settled
from conclave.core.node.validation import Validation
from conclave.core.prepared.messages import PreparedWrite, Verdict
from conclave.core.prepared.read_set import ReadSet, ReadSetCheck
from conclave.core.state.state_machine import ProposalResult
from conclave.storage.state.transaction import Transaction
from conclave.workers.ipc import channel
from conclave.workers.ipc.messages import DONE, REDO
from conclave.workers.worker.serving import Serving
from tests.simulator.mutations import Mutation, replaced
from tests.simulator.nodes import mutations as nodes
from tests.simulator.nodes import worker_mutations
from tests.simulator.prepared.standbys import play
from tests.simulator.prepared.workers import play_writes

SEEDS_MAX: Final = 50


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


def age_ignored() -> AbstractContextManager[None]:
    """A write may be of any age."""
    return replaced(validation, "AGE_NS_MAX", 1 << 62)


def counted_failures_ignored() -> AbstractContextManager[None]:
    """A prepared login succeeds although the leader has counted failures."""
    return replaced(Lockouts, "has_failures", lambda *_: False)


def one_guess_too_many() -> AbstractContextManager[None]:
    """A lockout begins one failure late."""
    locks = lockout._locks
    return replaced(lockout, "_locks", lambda it, *rest: locks(structs.replace(it, count=it.count - 1), *rest))


def lost_write_acknowledged() -> AbstractContextManager[None]:
    """A write gets its response although another leader has replaced its entry."""
    settled = Execution._settled

    def hopeful(self: Execution, *arguments: Any, **named: Any) -> None:
        committed: list[Any] = [ProposalResult.COMMITTED if each is ProposalResult.LOST else each for each in arguments]
        settled(self, *committed, **named)

    return replaced(Execution, "_settled", hopeful)


def write_acknowledged_without_the_main_process() -> AbstractContextManager[None]:
    """A worker takes the end of its channel for the commit of its writes."""
    conclude = Serving._conclude

    def hopeful(self: Serving, request: Any, done: Any, outcome: Any, reply: Any) -> None:
        conclude(self, request, done, outcome, DONE if reply is channel.GONE else reply)

    return replaced(Serving, "_conclude", hopeful)


def committed_write_relayed() -> AbstractContextManager[None]:
    """A worker has the main process repeat a write that is committed."""
    conclude = Serving._conclude
    return replaced(
        Serving, "_conclude", lambda self, request, done, outcome, _: conclude(self, request, done, outcome, REDO)
    )


_SHARED: Final = (
    tags_ignored,
    cached_areas_ignored,
    lag_ignored,
    earlier_writes_of_the_batch_ignored,
    request_id_not_recorded,
    lockouts_ignored,
    time_ignored,
    age_ignored,
    counted_failures_ignored,
    one_guess_too_many,
    lost_write_acknowledged,
)
MUTATIONS: Final[dict[str, dict[str, Mutation]]] = {
    "standbys": {each.__name__: each for each in _SHARED},
    "workers": {
        each.__name__: each for each in (*_SHARED, write_acknowledged_without_the_main_process, committed_write_relayed)
    },
}
PLAYS: Final = {"standbys": play, "workers": play_writes}


def judge(world: str, name: str) -> tuple[int | None, str]:
    """Return how many seeds it takes to detect a planted fault, and what they show."""
    return nodes.seeds_until_noticed(MUTATIONS[world][name], seeds_max=SEEDS_MAX, playing=PLAYS[world])


def judge_standbys() -> int:
    """Plant every fault, print how each was detected, and return the exit status."""
    return nodes.judge_all(tuple(MUTATIONS["standbys"]), partial(judge, "standbys"))


def judge_workers() -> int:
    """Do the same with workers, also for the faults of their reads."""
    return worker_mutations.judge_all() | nodes.judge_all(tuple(MUTATIONS["workers"]), partial(judge, "workers"))
