"""Rules of leases and jobs, deliberately broken: seeds of vaults with accounts elsewhere must notice each of them.

As in `tests/simulator/nodes/mutations.py`: each is a context manager, and its docstring says what the broken code would do.
"""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import Any, Final

from conclave.cluster.errors import ClusterError
from conclave.core.background.job_runner import JobRunner
from conclave.core.leases import secret_leases
from conclave.core.leases.jobs import Job, Jobs
from conclave.core.leases.store import LeaseRecord
from conclave.core.node import execution
from conclave.core.scope import Scope
from conclave.core.state.view import StateView
from conclave.sdk.engine import Lease
from tests.simulator.accounts import play
from tests.simulator.mutations import Mutation, replaced
from tests.simulator.nodes import mutations as nodes

SEEDS_MAX: Final = 20


def what_was_begun_is_forgotten() -> AbstractContextManager[None]:
    """Nobody looks for leases that were begun and never answered."""

    async def blind(self: Any) -> None:
        self._has_pending = False

    return replaced(JobRunner, "_plan_pending", blind)


@contextmanager
def the_account_comes_before_its_lease() -> Iterator[None]:
    """Nothing is written down until there is an account, and a response for the client."""
    begun: dict[str, LeaseRecord] = {}

    def remember(_view: StateView, record: LeaseRecord, _request_seconds: float) -> None:
        begun[record.id] = record

    def write_down(view: StateView, lease: Lease, *_: object) -> None:
        secret_leases.register(view, begun[lease.lease_id])

    with replaced(secret_leases, "begin", remember), replaced(execution, "activate_lease", write_down):
        yield


@contextmanager
def a_lease_lives_before_its_account() -> Iterator[None]:
    """A lease counts from its beginning, whatever becomes of the request."""

    def let_live(*_: object) -> None:
        """Do nothing: the lease is active already."""

    def register(view: StateView, record: LeaseRecord, _request_seconds: float) -> None:
        secret_leases.register(view, record)

    with replaced(secret_leases, "begin", register), replaced(execution, "activate_lease", let_live):
        yield


def only_the_own_requests_are_undone() -> AbstractContextManager[None]:
    """A leader undoes what its own requests left, but not what its predecessor did."""
    reset = JobRunner._reset

    def forgetful(self: Any) -> None:
        reset(self)
        self._has_pending = False

    return replaced(JobRunner, "_reset", forgetful)


def late_orders_are_not_thought_of() -> AbstractContextManager[None]:
    """What a dead leader was about to make is undone once, though its order may still be under way."""
    begin = secret_leases.begin

    def hasty(view: StateView, record: LeaseRecord, _request_seconds: float) -> None:
        begin(view, record, -secret_leases.SETTLE_SECONDS)

    return replaced(secret_leases, "begin", hasty)


def a_failure_is_taken_for_the_end() -> AbstractContextManager[None]:
    """A revocation that fails is not tried again."""

    async def resigned(self: Any, job: Job, scope: Scope, error: str, queue_to_pause: Any = None) -> str:
        del queue_to_pause
        with suppress(ClusterError):
            self._conclude(job, view := self._node.writing(scope))
            await self._commit(scope, view)
        return error

    return replaced(JobRunner, "_failed", resigned)


def jobs_of_earlier_leaders_are_not_found() -> AbstractContextManager[None]:
    """A new leader knows only of the jobs that are planned while it leads."""

    async def blind(self: Any) -> None:
        del self

    return replaced(JobRunner, "_find_queues", blind)


def the_job_goes_before_the_work() -> AbstractContextManager[None]:
    """A revocation is written down as done before it is."""
    attempt = JobRunner._attempt

    async def hasty(self: Any, job: Job, scope: Scope) -> None:
        view = self._node.writing(scope)
        Jobs(view).remove(job)
        await self._commit(scope, view)
        await attempt(self, job, scope)

    return replaced(JobRunner, "_attempt", hasty)


MUTATIONS: Final[dict[str, Mutation]] = {
    mutation.__name__: mutation
    for mutation in (
        the_account_comes_before_its_lease,
        a_lease_lives_before_its_account,
        what_was_begun_is_forgotten,
        only_the_own_requests_are_undone,
        late_orders_are_not_thought_of,
        a_failure_is_taken_for_the_end,
        jobs_of_earlier_leaders_are_not_found,
        the_job_goes_before_the_work,
    )
}


def judge(name: str) -> tuple[int | None, str]:
    """Return how many seeds it takes to notice a broken rule, and what they show."""
    return nodes.seeds_until_noticed(MUTATIONS[name], seeds_max=SEEDS_MAX, playing=play)


def judge_all() -> int:
    """Break every rule, print how each was noticed, and return the exit status."""
    return nodes.judge_all(tuple(MUTATIONS), judge)
