"""Rules of the driver, the disk and the membership, deliberately broken: seeds of whole nodes must notice each of them.

As in `tests/simulator/mutations.py`, which breaks the rules of the core: each is a context manager, and its docstring says
what the broken code would do.
"""

import time
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import AbstractContextManager
from typing import Any, Final

from msgspec import structs

from conclave.cluster.errors import NotLeader, Unreachable
from conclave.cluster.membership.records import Identity, decode_identity, encode_identity
from conclave.cluster.node import node
from conclave.cluster.raft import NO_NODE, AppendJob, Role
from conclave.cluster.replica import NodeState
from conclave.cluster.replication import snapshot_install
from conclave.cluster.replication.append_jobs import AppendJobs
from conclave.cluster.replication.driver import Driver
from conclave.cluster.replication.persistence import SaveIdentity, append_record
from conclave.cluster.transport.rpc import Rpcs
from tests.simulator.mutations import Mutation, replaced
from tests.simulator.nodes.disk import SimulatedWriter
from tests.simulator.nodes.machine import Register
from tests.simulator.nodes.play import play
from tests.simulator.play import Outcome

SEEDS_MAX: Final = 60
"""A rule that can be broken for so many seeds without being noticed counts as not noticed."""


def responses_before_the_sync() -> AbstractContextManager[None]:
    """What promises a peer that a job is durable is sent when the job is handed to the disk."""

    def hasty(self: Any, job: AppendJob) -> None:
        self._durable([message for message in job.responses if message.to != message.source])
        own = [message for message in job.responses if message.to == message.source]
        self._writer.submit(append_record(job), self._of_this_core(lambda: self._durable(own)))

    return replaced(AppendJobs, "_write", hasty)


def leads_before_everything_is_applied() -> AbstractContextManager[None]:
    """A new leader serves at once, whatever earlier terms have left to be applied."""

    def hasty(self: Any) -> None:
        raft = self._raft
        may_lead = raft.role is Role.LEADER and raft.transferee == NO_NODE and not self.fault and not self.is_halted
        if self.node_state is NodeState.REMOVED or (self.node_state is NodeState.FOLLOWER and not may_lead):
            return
        if self.node_state is NodeState.LEADER and not (may_lead and raft.term == self._node_state_term):
            self._change_node_state(NodeState.FOLLOWER)
        if self.node_state is NodeState.FOLLOWER and may_lead:
            self._change_node_state(NodeState.LEADER)

    return replaced(Driver, "_settle_node_state", hasty)


def read_barrier_without_a_round() -> AbstractContextManager[None]:
    """A node that is asked to read takes what it has for the newest."""

    async def at_once(self: Any) -> int:
        return int(self.applied.index)

    return replaced(Driver, "read_barrier", at_once)


def read_before_it_is_applied() -> AbstractContextManager[None]:
    """A read waits for the leader's word, and not until what that says is applied."""

    async def impatient(self: Any) -> int:
        response = self._rounds.join()
        self._rounds.advance()
        await response
        return int(self.applied.index)

    return replaced(Driver, "read_barrier", impatient)


def snapshot_without_resetting_the_log() -> AbstractContextManager[None]:
    """A snapshot replaces the state, and the log stays as it was."""

    def not_reset(place: object, hard_state: object, identity: Identity) -> SaveIdentity:
        del place, hard_state
        return SaveIdentity(encode_identity(structs.replace(identity, installing=(0, 0))))

    return replaced(snapshot_install, "_reset", not_reset)


def removed_node_goes_on() -> AbstractContextManager[None]:
    """A node that was removed does not look at that when it is restarted."""

    def forgetful(stored: bytes) -> Identity:
        return structs.replace(decode_identity(stored), is_removed=False)

    return replaced(node, "decode_identity", forgetful)


def log_cut_before_the_state_is_durable() -> AbstractContextManager[None]:
    """The log is cut up to what is applied, flushed or not."""
    return replaced(Register, "durable_index", property(lambda self: self.applied[0]))


def failed_sync_taken_for_success() -> AbstractContextManager[None]:
    """A sync that failed is reported as done."""

    def blind(self: Any, succeeded: bool) -> None:  # as the method that it replaces
        if self._is_gone:
            return
        if succeeded:
            self._perform()
        self._process.post(self._tell)

    return replaced(SimulatedWriter, "_ended", blind)


def lost_response_taken_for_a_rejection() -> AbstractContextManager[None]:
    """Whoever gets no response from the leader is told that nothing was done."""
    ask = Rpcs.call

    async def sure(self: Rpcs, *arguments: Any, **options: Any) -> bytes:
        try:
            return await ask(self, *arguments, **options)
        except Unreachable as error:
            raise NotLeader(str(error)) from error

    return replaced(Rpcs, "call", sure)


MUTATIONS: Final[dict[str, Mutation]] = {
    mutation.__name__: mutation
    for mutation in (
        responses_before_the_sync,
        leads_before_everything_is_applied,
        read_barrier_without_a_round,
        read_before_it_is_applied,
        snapshot_without_resetting_the_log,
        removed_node_goes_on,
        log_cut_before_the_state_is_durable,
        failed_sync_taken_for_success,
        lost_response_taken_for_a_rejection,
    )
}


def seeds_until_noticed(
    mutation: Mutation, start: int = 1, seeds_max: int = SEEDS_MAX, playing: Callable[[int], Outcome] = play
) -> tuple[int | None, str]:
    """Return how many seeds it takes to notice a broken rule, and what they show; None if they do not notice it."""
    with mutation():
        for count, seed in enumerate(range(start, start + seeds_max), 1):
            outcome = playing(seed)
            if outcome.failure:
                return count, outcome.failure
    return None, ""


def _judge(name: str) -> tuple[int | None, str]:
    return seeds_until_noticed(MUTATIONS[name])


def judge_all(names: Sequence[str] = tuple(MUTATIONS), judge: Callable[[str], tuple[int | None, str]] = _judge) -> int:
    """Break every rule, print how each was noticed, and return the exit status."""
    began, missed = time.monotonic(), 0
    with ProcessPoolExecutor() as pool:
        for name, (count, symptom) in zip(names, pool.map(judge, names), strict=True):
            missed += count is None
            print(f"{name:<45} {count or '-':<5} {symptom[:120] or 'NOTHING'}", flush=True)  # noqa: T201
    print(f"{len(names) - missed} of {len(names)} noticed; {time.monotonic() - began:.0f} s")  # noqa: T201
    return 1 if missed else 0
