"""Rules of leases and errands, deliberately broken: seeds of vaults with accounts elsewhere must notice each of them.

As in `tests/simulator/nodes/mutations.py`: each is a context manager, and its docstring says what the broken code would do.
"""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any, Final

from msgspec import structs

from conclave.core.background.job_runner import ErrandRunner
from conclave.core.leases import secret_leases
from conclave.core.leases.jobs import Errand, Errands
from conclave.core.leases.store import LeaseRecord
from conclave.core.node import execution
from conclave.core.state.view import Services
from conclave.sdk.engine import Lease
from tests.simulator.accounts import play
from tests.simulator.mutations import Mutation, replaced
from tests.simulator.nodes import mutations as nodes

SEEDS_MAX: Final = 20


def what_was_begun_is_forgotten() -> AbstractContextManager[None]:
    """Nobody looks for leases that were begun and never answered."""

    async def blind(self: Any) -> None:
        self._has_unborn = False

    return replaced(ErrandRunner, "_plan_unborn", blind)


@contextmanager
def the_account_comes_before_its_lease() -> Iterator[None]:
    """Nothing is written down until there is an account, and an answer for the client."""
    begun: dict[str, LeaseRecord] = {}

    def remember(services: Services, record: LeaseRecord) -> None:
        del services
        begun[record.id] = record

    def write_down(services: Services, lease: Lease) -> None:
        secret_leases.register(services, begun[lease.lease_id])

    with replaced(secret_leases, "begin", remember), replaced(execution, "make_live", write_down):
        yield


@contextmanager
def a_lease_lives_before_its_account() -> Iterator[None]:
    """A lease counts from its beginning, whatever becomes of the request."""

    def let_live(services: Services, lease: Lease) -> None:
        del services, lease

    with replaced(secret_leases, "begin", secret_leases.register), replaced(execution, "make_live", let_live):
        yield


def only_the_own_requests_are_undone() -> AbstractContextManager[None]:
    """A leader undoes what its own requests left, but not what its predecessor did."""
    stop = ErrandRunner.stop

    def forgetful(self: Any) -> None:
        stop(self)
        self._has_unborn = False

    return replaced(ErrandRunner, "stop", forgetful)


def late_orders_are_not_thought_of() -> AbstractContextManager[None]:
    """What a dead leader was about to make is undone once, though its order may still be under way."""
    begin = secret_leases.begin

    def hasty(services: Services, record: LeaseRecord) -> None:
        begin(services, structs.replace(record, settles_ns=0))

    return replaced(secret_leases, "begin", hasty)


def a_failure_is_taken_for_the_end() -> AbstractContextManager[None]:
    """A revocation that fails is not tried again."""

    async def resigned(self: Any, errand: Errand, error: str, unreachable: Any = None) -> str:
        del unreachable
        services = self._writing()
        self._conclude(errand, services)
        await self._commit(services)
        return error

    return replaced(ErrandRunner, "_failed", resigned)


def errands_of_earlier_leaders_are_not_found() -> AbstractContextManager[None]:
    """A new leader knows only of the errands that are planned while it leads."""

    async def blind(self: Any) -> None:
        del self

    return replaced(ErrandRunner, "_find_queues", blind)


def the_errand_goes_before_the_work() -> AbstractContextManager[None]:
    """A revocation is written down as done before it is."""
    attempt = ErrandRunner._attempt

    async def hasty(self: Any, errand: Errand) -> None:
        services = self._writing()
        Errands(services).remove(errand)
        await self._commit(services)
        await attempt(self, errand)

    return replaced(ErrandRunner, "_attempt", hasty)


MUTATIONS: Final[dict[str, Mutation]] = {
    mutation.__name__: mutation
    for mutation in (
        the_account_comes_before_its_lease,
        a_lease_lives_before_its_account,
        what_was_begun_is_forgotten,
        only_the_own_requests_are_undone,
        late_orders_are_not_thought_of,
        a_failure_is_taken_for_the_end,
        errands_of_earlier_leaders_are_not_found,
        the_errand_goes_before_the_work,
    )
}


def judge(name: str) -> tuple[int | None, str]:
    """Return how many seeds it takes to notice a broken rule, and what they show."""
    return nodes.seeds_until_noticed(MUTATIONS[name], seeds_max=SEEDS_MAX, playing=play)


def judge_all() -> int:
    """Break every rule, print how each was noticed, and return the exit status."""
    return nodes.judge_all(tuple(MUTATIONS), judge)
