"""Planted faults in the lease page, the ring and the mirror. Seeds with workers must detect each; see `mutations`."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any, Final

from conclave.cluster.replication.driver import Driver
from conclave.workers.ipc.lease_page import Page, Status
from conclave.workers.ipc.ring import Ring
from conclave.workers.pool.feed import Feed
from conclave.workers.worker.mirror import Mirror
from tests.simulator.mutations import Mutation, replaced
from tests.simulator.nodes import mutations
from tests.simulator.nodes.with_workers import play

SEEDS_MAX: Final = 100


def _page_shows(changed: Callable[[Status], Status]) -> AbstractContextManager[None]:
    write = Page.write
    return replaced(Page, "write", lambda self, status: write(self, changed(status)))


def _without_report(name: str) -> AbstractContextManager[None]:
    """Let one method of the driver skip its report. The report at the end of the turn stays."""
    method = getattr(Driver, name)

    def silent(self: Driver, *arguments: Any) -> Any:
        on_read_lease, self.on_read_lease = self.on_read_lease, None
        try:
            return method(self, *arguments)
        finally:
            self.on_read_lease = on_read_lease

    return replaced(Driver, name, silent)


def lease_too_long() -> AbstractContextManager[None]:
    """The page's lease ends half a second late."""
    return _page_shows(lambda s: s._replace(lease_until_seconds=s.lease_until_seconds and s.lease_until_seconds + 0.5))


def lease_never_withdrawn() -> AbstractContextManager[None]:
    """A lease stays on the page until it expires, even at a transfer."""
    show = Feed.show_read_lease
    return replaced(Feed, "show_read_lease", lambda self, until, index: show(self, until or self._shown[0], index))


def lease_withdrawn_after_the_frame() -> AbstractContextManager[None]:
    """Frames leave before the page is updated, even the frame that transfers leadership."""
    return _without_report("_send_frame")


def commit_not_revealed_by_the_frame() -> AbstractContextManager[None]:
    """Frames carry a commit to followers, but the leader's reads ignore it until it is applied."""

    def unrevealed(self: Driver, *arguments: Any) -> bool:
        self._report_read_lease()
        return self._send(*arguments)

    return replaced(Driver, "_send_frame", unrevealed)


def commit_index_after_the_response() -> AbstractContextManager[None]:
    """Entries are applied and answered before the page shows their commit."""
    return _without_report("_apply")


def commit_index_one_behind() -> AbstractContextManager[None]:
    """The page's commit index lacks the newest entry."""
    return _page_shows(lambda status: status._replace(commit_index=status.commit_index - 1))


def snapshot_without_a_new_epoch() -> AbstractContextManager[None]:
    """The page does not show that a snapshot has replaced the state."""
    return _page_shows(lambda status: status._replace(epoch=0))


def overwritten_entries_skipped() -> AbstractContextManager[None]:
    """An overtaken worker takes overwritten records for empty ones."""
    read = Ring.read
    return replaced(Ring, "read", lambda self, position: read(self, position) or (b"\x90", 2**62))


def trim_without_catching_up() -> AbstractContextManager[None]:
    """A mirror adopts the newest flush, even one that is ahead of its entries."""

    def careless(self: Mirror, job: Any) -> bool:
        self._job = None
        self.overlay.finish_flush(job)
        return True

    return replaced(Mirror, "_advance_state", careless)


MUTATIONS: Final[dict[str, Mutation]] = {
    mutation.__name__: mutation
    for mutation in (
        lease_too_long,
        lease_never_withdrawn,
        lease_withdrawn_after_the_frame,
        commit_not_revealed_by_the_frame,
        commit_index_after_the_response,
        commit_index_one_behind,
        snapshot_without_a_new_epoch,
        overwritten_entries_skipped,
        trim_without_catching_up,
    )
}


def judge(name: str) -> tuple[int | None, str]:
    """Return the number of seeds until a fault is detected, and its symptom."""
    return mutations.seeds_until_noticed(MUTATIONS[name], seeds_max=SEEDS_MAX, playing=play)


def judge_all() -> int:
    """Plant each fault, print the results, and return the exit status."""
    return mutations.judge_all(tuple(MUTATIONS), judge)
