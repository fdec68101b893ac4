"""The interface of the replicated log: entries by index, hard state, and the identity of its node.

`LogStore` is the interface, and `LogView` is what an implementation knows of its log without reading the disk. The *hard
state* is the node's Raft term, its vote and its commit index.

An entry is a plain tuple `(term, index, kind, data)`. The only Raft rule here: an entry at an existing index replaces that
entry and all later ones.

Rules it enforces:

* One `append` is one synced transaction: truncation, entries and hard state become durable together or not at all.
* Entries are contiguous. A missing index or a wrong checksum raises `Corrupt`.
* The whole log is checked when it is opened, and each entry again when it is read from disk.
* `append`, `compact` and `reset` are called by one thread at a time; everything else may be called by another thread
  meanwhile, and sees either the log before or the log after.
"""

from bisect import bisect_right
from collections.abc import Sequence
from typing import Final, Protocol

from msgspec import Struct, structs

from conclave.storage.errors import Compacted, NotInLog

type EntryTuple = tuple[int, int, int, bytes]
"""Term, index, kind (0 to 255), data."""
type HardStateRecord = tuple[int, int, int]
"""Term, vote, commit index: each 0 to 2**64 - 1."""

# The places in an `EntryTuple`.
TERM: Final = 0
INDEX: Final = 1
DATA: Final = 3

TAIL_ENTRIES_MAX: Final = 2048
"""The newest entries stay in memory for replication and application: at least this many, at times twice as many."""
TAIL_BYTES_MAX: Final = 8 << 20
NOWHERE: Final = 1 << 64
"""Higher than any index. It is the `tail_first` of an empty tail, so that every index counts as before the tail."""


class LogStore(Protocol):
    """A durable log. `file_log.FileLog` keeps it on disk, `memory.MemoryLog` in memory; one suite tests both."""

    @property
    def first_index(self) -> int:
        """The lowest index that can be read: one above the compacted prefix; 1 in a new log."""

    @property
    def last_index(self) -> int:
        """The highest index; `first_index - 1` if the log is empty."""

    @property
    def hard_state(self) -> HardStateRecord:
        """The hard state last appended; zeros in a new log."""

    def append(self, hard_state: HardStateRecord | None, entries: Sequence[EntryTuple]) -> None:
        """Make entries and hard state durable in one synced transaction.

        Args:
            hard_state: None leaves it unchanged.
            entries: contiguous, starting anywhere from `first_index` to `last_index + 1`; they replace all entries from
                their first index on.

        Raises:
            Full: nothing was written; can be retried.
            Fenced: the content of the disk is unknown; must not be retried.
        """

    def read(self, low: int, high: int, bytes_max: int) -> list[EntryTuple]:
        """Return entries from `low` up to but not including `high`, with at most `bytes_max` of data, but at least one.

        Raises:
            Compacted: `low` is below `first_index`.
            NotInLog: `high` is above `last_index + 1`.
            Corrupt: an entry is missing or corrupt.
        """

    def term(self, index: int) -> int:
        """Return an entry's term; also known for `first_index - 1`.

        Raises:
            Compacted: `index` is below that.
            NotInLog: `index` is above `last_index`.
        """

    def compact(self, index: int) -> None:
        """Delete the entries up to and including `index`; the term at `index` stays known.

        A compacted index changes nothing; one above `last_index` is a bug of the caller.
        """

    def reset(self, index: int, term: int, hard_state: HardStateRecord | None = None) -> None:
        """Empty the log in one transaction, after a snapshot was installed; the next entry has the index after `index`."""

    def get_identity(self) -> bytes:
        """Return the identity record; empty if none was set."""

    def set_identity(self, identity: bytes) -> None:
        """Store the identity record durably. It says which node's log this is, in the encoding of `cluster`."""

    def close(self) -> None:
        """Close the store; no other call may follow."""


class LogView(Struct, frozen=True):
    """The log's content at one moment. Immutable, so that another thread never sees half a change.

    It knows the term of every entry, as *runs* of consecutive entries with the same term. If the entries 1 to 4 have term 1,
    and 5 to 9 have term 3, `run_starts` is (1, 5), and `run_terms` is (1, 3).

    It has the data of only the newest entries, the *tail*. That list is the exception to immutability: `extended` appends to
    it, and the old and the new view share it. Each view ignores the entries after its own last index. So the cost of an
    append depends on the new entries alone.
    """

    before_index: int = 0  # the last compacted entry, whose term is still known
    before_term: int = 0
    last_index: int = 0
    run_starts: tuple[int, ...] = ()  # ascending first indexes of runs of one term
    run_terms: tuple[int, ...] = ()
    tail: list[EntryTuple] = []  # the newest entries, up to last_index and maybe beyond
    tail_first: int = NOWHERE  # the index of the first of them
    tail_bytes: int = 0  # the data of all of them

    def term(self, index: int) -> int:
        """Return the term at `index`; raises as `LogStore.term`."""
        if index < self.before_index:
            raise Compacted(f"entry {index} is compacted; the log starts at {self.before_index + 1}")
        if index > self.last_index:
            raise NotInLog(f"entry {index} is beyond the log's end, {self.last_index}")
        if index == self.before_index:
            return self.before_term
        return self.run_terms[bisect_right(self.run_starts, index) - 1]

    def check_range(self, low: int, high: int) -> None:
        """Raise unless [low, high) is there; raises as `LogStore.read`."""
        if low <= self.before_index:
            raise Compacted(f"entry {low} is compacted; the log starts at {self.before_index + 1}")
        if high > self.last_index + 1:
            raise NotInLog(f"entry {high - 1} is beyond the log's end, {self.last_index}")

    def take_newest(self, low: int, high: int, bytes_max: int) -> list[EntryTuple]:
        """Return the entries of [low, high), none of them before `tail_first`, as `LogStore.read` does."""
        return take(self.tail[low - self.tail_first : high - self.tail_first], bytes_max)

    def cut(self, last_index: int) -> LogView:
        """Return this view without the entries after `last_index`."""
        if last_index >= self.last_index:
            return self
        runs = bisect_right(self.run_starts, last_index)  # the number of runs that remain
        tail = self.tail[: max(0, last_index + 1 - self.tail_first)]
        return structs.replace(
            self,
            last_index=last_index,
            run_starts=self.run_starts[:runs],
            run_terms=self.run_terms[:runs],
            tail=tail,
            tail_first=self.tail_first if tail else NOWHERE,
            tail_bytes=sum(len(entry[DATA]) for entry in tail),
        )

    def extended(self, entries: Sequence[EntryTuple]) -> LogView:
        """Return this view with contiguous `entries` added."""
        starts = self.run_starts
        terms = self.run_terms
        for term, index, _, _ in entries:
            if not terms or terms[-1] != term:
                starts = (*starts, index)
                terms = (*terms, term)
        tail = self.tail
        tail_first = self.tail_first if self.tail else entries[0][INDEX]
        tail.extend(entries)
        tail_bytes = self.tail_bytes + sum(len(entry[DATA]) for entry in entries)
        # Trimming copies the tail, so it waits until the tail has twice the allowed size.
        if len(tail) > 2 * TAIL_ENTRIES_MAX or tail_bytes > 2 * TAIL_BYTES_MAX:
            tail = _bounded_tail(tail)
            tail_first = entries[-1][INDEX] + 1 - len(tail) if tail else NOWHERE
            tail_bytes = sum(len(entry[DATA]) for entry in tail)
        return LogView(
            self.before_index, self.before_term, entries[-1][INDEX], starts, terms, tail, tail_first, tail_bytes
        )

    def compacted(self, index: int, term: int | None = None) -> LogView:
        """Return this view without the entries up to and including `index`, whose term is looked up if it is not given."""
        # Drop the runs before that of the first remaining entry. The tail stays: `check_range` rejects compacted indexes.
        drop = max(0, bisect_right(self.run_starts, index + 1) - 1)
        return structs.replace(
            self,
            before_index=index,
            before_term=self.term(index) if term is None else term,
            run_starts=self.run_starts[drop:],
            run_terms=self.run_terms[drop:],
        )


def take(entries: Sequence[EntryTuple], bytes_max: int) -> list[EntryTuple]:
    """Return the first entries with at most `bytes_max` bytes of data together, but at least one if there is one."""
    total = 0
    for count, entry in enumerate(entries):
        total += len(entry[DATA])
        if total > bytes_max and count:
            return list(entries[:count])
    return list(entries)


def check_append(view: LogView, entries: Sequence[EntryTuple]) -> None:
    """Assert that `entries` are contiguous, leave no gap and replace no compacted entry."""
    first = entries[0][INDEX]
    assert view.before_index < first <= view.last_index + 1, f"append at {first} does not fit the log"
    assert all(entry[INDEX] == first + offset for offset, entry in enumerate(entries)), "entries are not contiguous"


def _bounded_tail(entries: list[EntryTuple]) -> list[EntryTuple]:
    """Return the newest entries that fit the bounds; an entry over the byte bound alone is not kept."""
    entries = entries[-TAIL_ENTRIES_MAX:]
    total = sum(len(entry[DATA]) for entry in entries)
    drop = 0
    while total > TAIL_BYTES_MAX:
        total -= len(entries[drop][DATA])
        drop += 1
    return entries[drop:]
