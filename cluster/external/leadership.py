"""One term of a leader: its writes to the store, one at a time, and the read lease that they earn.

The *head* is the store's record of the leader and of the end of the log (`records.py`). A node becomes the leader by a
*claim*: it replaces the head by that of a new term. During the *read lease*, no other node may claim, so the leader serves
reads without asking the store.

Rules enforced here:

* Each write replaces the head that the write before has left. If the head is another one, or the outcome is unknown, the term
  is over. The next leader finds out from the log what was committed.
* Proposals that arrive during a write form the next batch. A write without entries is a heartbeat.
* A successful write shows that no other node had claimed leadership when it was sent. That confirms the reads that were
  waiting, and starts a read lease (`election.py`).
* Heartbeats are frequent only while they are useful, so that an idle cluster hardly loads its store.
* etcd keeps every old value (`has_history`), so heartbeats would fill it. There, a heartbeat is a *renewal*: a write that
  only checks that the head is unchanged. A follower that misses the leader *challenges* the head: it replaces the head, so
  that renewals fail (`election.py`). That does not end the term: the leader responds with a new head.
"""

import asyncio
import contextlib
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from msgspec import structs

from conclave.cluster.entry_queue import EntryQueue, known_bytes
from conclave.cluster.errors import NotLeader, Overloaded
from conclave.cluster.external.log import StoredLog
from conclave.cluster.external.records import Batch, Head
from conclave.cluster.external.stores.store import CHANGE_BYTES_MAX
from conclave.cluster.external.timing import StoreTiming
from conclave.cluster.replica import LogPosition, OpenEntry
from conclave.cluster.replication.proposals import UNCOMMITTED_BYTES_MAX, UNCOMMITTED_ENTRIES_MAX

ENTRY_OVERHEAD_BYTES: Final = 5
BATCH_OVERHEAD_BYTES: Final = 64
"""The most bytes that the encoding adds for each entry, and for a batch."""
ENTRY_BYTES_MAX: Final = CHANGE_BYTES_MAX - BATCH_OVERHEAD_BYTES - ENTRY_OVERHEAD_BYTES
ENDED: Final = "this node no longer leads"


class Amendment(NamedTuple):
    """A change of the store other than new entries: of the head, and of further keys.

    Attributes:
        change: gets the current head, and returns the changed one.
        puts: keys with their values.
        deleted: a range of keys, as its start and its exclusive end.
    """

    change: Callable[[Head], Head] = lambda head: head
    puts: Sequence[tuple[str, bytes]] = ()
    deleted: tuple[str, str] | None = None


class Leadership:
    """A term that this node has claimed.

    Args:
        head: as the claim has left it.
        committed: gets each new head with its batch, which may be empty; it applies the entries.
        clock: seconds, monotone; includes the time that the machine is suspended.

    Attributes:
        lease_until: the expiry of the read lease; 0.0: none.
        is_resigning: whether `resign` was called. The term then ends as soon as the waiting entries are written.
    """

    def __init__(
        self,
        head: Head,
        log: StoredLog,
        committed: Callable[[Head, Batch], None],
        timing: StoreTiming,
        clock: Callable[[], float],
    ) -> None:
        self.head = head
        self.lease_until = 0.0
        self.is_resigning = False
        self._log = log
        self._committed = committed
        self._timing = timing
        self._clock = clock
        self._entries = EntryQueue()
        self._last_index = head.index
        self._amendments: deque[tuple[Amendment, asyncio.Future[None]]] = deque()
        self._confirming: list[Callable[[int], object]] = []  # reads that wait for the next write
        self._busy_until = clock() + timing.silence_seconds  # until then, heartbeats are frequent
        self._is_due = asyncio.Event()
        self._has_ended = False

    def propose(self, data: bytes | OpenEntry) -> LogPosition:
        """Add an entry to the next batch; see `Replica.propose`."""
        assert known_bytes(data) <= ENTRY_BYTES_MAX, "it would fit in no batch, and block all later entries"
        is_full = self._last_index - self.head.index >= UNCOMMITTED_ENTRIES_MAX
        if is_full or self._entries.size_bytes + known_bytes(data) > UNCOMMITTED_BYTES_MAX:
            raise Overloaded("too many writes wait to be committed")
        self._entries.add(data)
        self._last_index += 1
        self._is_due.set()
        return LogPosition(self.head.term.number, self._last_index)

    async def amend(self, amendment: Amendment) -> None:
        """Add a change to one of the next writes, and wait for it.

        Raises:
            NotLeader: the term is over; the change may have happened.
        """
        if self._has_ended:
            raise NotLeader(ENDED)
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._amendments.append((amendment, done))
        self._is_due.set()
        await done

    def has_lease(self) -> bool:
        """Tell whether no other node can lead now.

        Each call also makes heartbeats frequent for a while, so that the read lease stays valid for further reads.
        """
        now = self._clock()
        if now >= self._busy_until:  # The leader was idle, so end its long pause between heartbeats.
            self._is_due.set()
        self._busy_until = now + self._timing.silence_seconds
        return now < self.lease_until

    def confirm(self, confirmed: Callable[[int], object]) -> None:
        """Call back with an index that includes every acknowledged write; never, if the term ends first."""
        if self.has_lease():
            confirmed(self.head.index)
        else:
            self._confirming.append(confirmed)
            self._is_due.set()

    def show_presence(self) -> None:
        """Write often for a while, because a peer may suspect that this node has ended."""
        self._busy_until = self._clock() + self._timing.silence_seconds
        self._is_due.set()

    def resign(self) -> None:
        """Give up the read lease. The last write tells the others that they need not wait."""
        self.is_resigning = True
        self.lease_until = 0.0
        self._is_due.set()

    async def run(self) -> None:
        """Write until the term is over.

        Raises:
            StoreError: the outcome of a write is unknown.
        """
        try:
            while await self._write():
                await self._until_due()
        finally:
            self._has_ended = True
            self.lease_until = 0.0
            for _, done in self._amendments:
                if not done.done():
                    done.set_exception(NotLeader(ENDED))

    async def _until_due(self) -> None:
        """Wait until there is something to write, or a heartbeat is due."""
        if self._entries or self._amendments or self.is_resigning:
            await asyncio.sleep(0)  # Requests that have arrived meanwhile join the batch.
            return
        timing = self._timing
        # Followers apply entries only up to `committed`, which the write after these entries raises.
        followers_wait = self.head.committed < self.head.index
        is_busy = self._clock() < self._busy_until or followers_wait
        # Followers challenge a renewable head after `idle_heartbeat_seconds` of silence, so renewals must come sooner.
        idle_seconds = timing.idle_heartbeat_seconds / (2 if self.head.is_renewable else 1)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timing.busy_heartbeat_seconds if is_busy else idle_seconds):
                await self._is_due.wait()

    async def _write(self) -> bool:
        """Perform one write; return whether the term goes on."""
        self._is_due.clear()
        # A write takes one amendment. It stays in the queue until it is written, so that `run` can fail its future.
        amendment, done = self._amendments[0] if self._amendments else (Amendment(), None)
        is_last = self.is_resigning and not self._entries
        batch = self._take_batch(CHANGE_BYTES_MAX - sum(len(value) for _, value in amendment.puts))
        confirming, self._confirming = self._confirming, []
        sent_at = self._clock()
        head = await self._replace(self.head, amendment, batch, is_last=is_last)
        if head is None and self.head.is_renewable:
            # A follower may have challenged the head. Every challenge leaves the same head, so try again from that one.
            self.show_presence()
            head = await self._replace(self.head.challenged(), amendment, batch, is_last=is_last)
        if head is None:
            return False
        self.head = head
        if not self.is_resigning:
            self.lease_until = sent_at + self._timing.read_lease_seconds
        self._committed(head, batch)
        for confirmed in confirming:
            confirmed(head.index)
        if done is not None:
            self._amendments.popleft()
            if not done.done():
                done.set_result(None)
        return not is_last

    async def _replace(self, old: Head, amendment: Amendment, batch: Batch, *, is_last: bool) -> Head | None:
        """Write the next head; return None if the store's head is no longer `old`."""
        #   the write                                                 the store's head afterwards
        #   has data, is the last, or may not renew                   a new one, which is not renewable
        #   the first heartbeat after data, a claim or a challenge    a new one, which is renewable
        #   each further heartbeat, unless it amends the head         the same: a renewal
        #
        # While a node initializes the cluster, the others take an unchanged head as a sign that it has died. A renewal leaves
        # the head as it is, so renewals begin only once the cluster is founded.
        may_renew = self._log.has_history and old.is_founded
        has_data = batch.entries or amendment.puts or amendment.deleted
        is_renewable = may_renew and not has_data and not is_last
        # `committed` lets followers apply the entries of all earlier writes. `is_led=False` tells them of a resignation.
        new = structs.replace(amendment.change(old), committed=old.index, is_led=not is_last, is_renewable=is_renewable)
        if is_renewable and new == old:  # a renewal
            return await self._log.replace(old, old)
        # `append` raises the head's `serial`, so the head changes even without entries. With entries, it also sets `index`.
        return await self._log.append(old, new, batch, amendment.puts, amendment.deleted)

    def _take_batch(self, free_bytes: int) -> Batch:
        entries = self._entries.take(free_bytes - BATCH_OVERHEAD_BYTES, ENTRY_OVERHEAD_BYTES)
        return Batch(self.head.term, self.head.index + 1, entries)
