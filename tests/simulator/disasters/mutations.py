"""Faults in the claim and the status: the seeds of disasters must detect each of them.

As in `tests/simulator/nodes/mutations.py`: each is a context manager, and its docstring says what the broken code would do.
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Final

from conclave.core.node.role_gate import RoleGate
from conclave.core.standing import State, Waits
from conclave.storage.archive.segment import Header
from conclave.storage.archive.survey import Survey
from conclave.system.backup.archive_settings import ArchiveSettings
from conclave.system.backup.archiving import chain, demotion
from conclave.system.backup.archiving.status import Status
from conclave.system.backup.archiving.writer import Writer
from conclave.system.replication import activation, settings
from tests.simulator.disasters.play import play
from tests.simulator.mutations import Mutation, replaced
from tests.simulator.nodes import mutations as nodes

SEEDS_MAX: Final = 500


async def _yes(*_: object) -> bool:
    return True


@contextmanager
def _yielding_if(rule: Callable[[ArchiveSettings, Header], bool]) -> Iterator[None]:
    with replaced(chain, "is_superseded", rule), replaced(demotion, "is_superseded", rule):
        yield


def newer_claim_replaced() -> AbstractContextManager[None]:
    """A returning primary takes the archive back from its direct successor."""
    return _yielding_if(lambda own, found: found.owner != own.owner and found.generation > own.generation + 1)


def older_claim_obeyed() -> AbstractContextManager[None]:
    """A cluster that was promoted by force demotes itself for its predecessor."""
    return _yielding_if(lambda own, found: found.owner != own.owner)


def failed_read_counts() -> AbstractContextManager[None]:
    """A primary that starts without its bucket calls external systems."""
    return replaced(State.UNREAD, "waits", Waits.NOTHING)


def emptied_archive_counts() -> AbstractContextManager[None]:
    """A primary that starts beside an empty bucket takes that for the absence of a claim."""
    return replaced(Writer, "must_await_operator", lambda *_: False)


def older_state_archived() -> AbstractContextManager[None]:
    """After `raft recover`, a primary continues an archive that has later writes."""
    return replaced(Writer, "is_ahead", lambda *_: False)


def old_disks_served() -> AbstractContextManager[None]:
    """A cluster that is behind its archive serves secrets."""
    return replaced(State.STOPPED, "waits", Waits.SCHEDULED | Waits.CALLS)


def first_look_skipped() -> AbstractContextManager[None]:
    """A cluster on old disks serves and drops accounts until it has read its archive."""
    return replaced(RoleGate, "expect_look", lambda _: None)


def lost_segment_offered() -> AbstractContextManager[None]:
    """The status takes a period for whole if its base and its last segment exist."""

    async def at_the_base(_survey: Survey, end: Header, *_: object) -> int:
        return end.base.first_segment

    return replaced(Survey, "_chain_start", at_the_base)


def lost_base_offered() -> AbstractContextManager[None]:
    """The status offers a period without its base."""
    return replaced(Survey, "_has_base", _yes)


def gaps_not_shown() -> AbstractContextManager[None]:
    """The status offers all times between the oldest and the newest."""
    return replaced(Status, "gaps", property(lambda _: []))


def settings_not_followed() -> AbstractContextManager[None]:
    """A secondary keeps the settings of its pairing."""
    return replaced(settings, "received_settings", lambda _: {})


def failback_not_reported() -> AbstractContextManager[None]:
    """An old primary discards its last writes without a report."""
    return replaced(activation, "has_replayed", _yes)


MUTATIONS: Final[dict[str, Mutation]] = {
    mutation.__name__: mutation
    for mutation in (
        newer_claim_replaced,
        older_claim_obeyed,
        failed_read_counts,
        emptied_archive_counts,
        older_state_archived,
        old_disks_served,
        first_look_skipped,
        lost_segment_offered,
        lost_base_offered,
        gaps_not_shown,
        settings_not_followed,
        failback_not_reported,
    )
}


def judge(name: str) -> tuple[int | None, str]:
    """Return how many seeds it takes to detect a planted fault, and what they show."""
    return nodes.seeds_until_noticed(MUTATIONS[name], seeds_max=SEEDS_MAX, playing=play)


def judge_all() -> int:
    """Plant every fault, print how each was detected, and return the exit status."""
    return nodes.judge_all(tuple(MUTATIONS), judge)
