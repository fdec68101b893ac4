"""Rules of the replica on an external store, deliberately broken: seeds must notice each of them.

As in `tests/simulator/mutations.py`, each is a context manager, and its docstring says what the broken code does.
"""

from contextlib import AbstractContextManager
from typing import Any, Final

from msgspec import structs

from conclave.cluster.external.cache import Cache
from conclave.cluster.external.compaction import Compaction
from conclave.cluster.external.election import Election
from conclave.cluster.external.leadership import Amendment
from conclave.cluster.external.log import StoredLog
from conclave.cluster.external.records import Head
from conclave.cluster.external.replica import StoreReplica
from conclave.cluster.external.stores.store import Change
from tests.simulator.mutations import Mutation, replaced
from tests.simulator.nodes import mutations
from tests.simulator.stores.database import Database, Respond
from tests.simulator.stores.play import play


def no_fence() -> AbstractContextManager[None]:
    """A write replaces whatever head the store has."""
    swap = Database.swap

    def unconditional(self: Database, change: Change, respond: Respond) -> None:
        swap(self, structs.replace(change, old=self.primary.values.get(change.key)), respond)

    return replaced(Database, "swap", unconditional)


def no_wait_for_the_lease() -> AbstractContextManager[None]:
    """A node claims as soon as its connection to the leader breaks."""
    may_claim = Election.may_claim

    def hasty(self: Election, head: Head, now: float, *, defers: bool) -> bool:
        return may_claim(self, head, now, defers=defers) or self.suspects(head, now)

    return replaced(Election, "may_claim", hasty)


def no_challenge() -> AbstractContextManager[None]:
    """A node claims a renewable head by its age, as releases before cluster version 6 would."""

    def by_age(self: Any, head: Head, now: float, **_: bool) -> bool:
        seconds = self._timing.lease_seconds if self.suspects(head, now) else self._timing.silence_seconds
        return head == self._head and (head.leader in (0, self._raft_id) or now - self._seen_at >= seconds)

    return replaced(Election, "may_claim", by_age)


def applies_beyond_committed() -> AbstractContextManager[None]:
    """A node applies every entry that the store shows."""
    catch_up = Cache.catch_up
    return replaced(Cache, "catch_up", lambda self, head, _index: catch_up(self, head, head.index))


def read_without_the_leader() -> AbstractContextManager[None]:
    """A read waits only for the newest head that its node knows."""

    async def known(self: Any) -> int:
        return int(self.head.committed)

    return replaced(StoreReplica, "_read_index", known)


def trimming_deletes_nothing() -> AbstractContextManager[None]:
    """Only the head says that batches and chunks are gone."""
    swap = StoredLog.swap
    return replaced(StoredLog, "swap", lambda self, old, new, puts=(), deleted=None: swap(self, old, new, puts))  # noqa: ARG005


def checkpoint_during_a_restore() -> AbstractContextManager[None]:
    """A checkpoint replaces the entries that have staged records."""

    async def careless(self: Any) -> None:
        before = self._leadership.head
        checkpoint = await self._write_chunks(self._state.open_reader(), before.checkpoint.end_chunk)
        await self._leadership.amend(Amendment(lambda head: structs.replace(head, checkpoint=checkpoint)))

    return replaced(Compaction, "_write_checkpoint", careless)


MUTATIONS: Final[dict[str, Mutation]] = {
    mutation.__name__: mutation
    for mutation in (
        no_fence,
        no_wait_for_the_lease,
        no_challenge,
        applies_beyond_committed,
        read_without_the_leader,
        trimming_deletes_nothing,
        checkpoint_during_a_restore,
    )
}


def judge(name: str, start: int = 1) -> tuple[int | None, str]:
    """Return how many seeds it takes to notice a broken rule, and what they show."""
    return mutations.seeds_until_noticed(MUTATIONS[name], start, playing=play)


def judge_all() -> int:
    """Break every rule, print how each was noticed, and return the exit status."""
    return mutations.judge_all(tuple(MUTATIONS), judge)
