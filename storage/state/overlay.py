"""The overlay: proposed and committed changes in memory, above the durable state.

Four layers serve a read, newest first:

    proposed    changes that this leader has put into the log, not yet committed; only write handlers see them
    committed   changes of committed entries since the last flush began
    flushing    the layer that a thread is writing to the state
    state       on disk

The state has two tables: a live one, and one for staging a snapshot that is being restored. The layers to be flushed have
the same two. A swap exchanges them, in memory at once and on disk with the next flush. Each layer keeps only the net effect
on each table, so the moment of a flush does not matter.

Rules it enforces:

* Entries are applied one by one, in order of their index. The applied index never decreases. Neither does the time,
  except by a swap with `Stage.REWIND`.
* A committed entry takes effect at once. Flushes write entries to the state in groups, by age and by size; until then they
  are safe in the log, and are replayed after a crash.
* Loss of leadership drops the proposed layer.
* Staged records cannot be read before the swap. All nodes reject the swap if staged records are missing.
* This is the only feed of changes. Caches subscribe here and get every committed write, in order.

Keys have 32 bytes or more. The first 16, the *prefix*, identify their directory, or a table of rows such as the event log;
such a table is not one of the state's two. Layers are grouped by prefix, so that a listing reads only its own directory.

All methods except `FlushJob.run` run on one thread. The overlay decrypts nothing and knows nothing of consensus.
"""

import logging
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Container, Iterable, Iterator, MutableMapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import closing
from heapq import nsmallest
from itertools import chain, count, islice, takewhile
from typing import Final, overload
from weakref import WeakValueDictionary

from msgspec import Struct

from conclave.caching import Cache, Memo
from conclave.storage.follower import Follower
from conclave.storage.state.ranges import KeyRange, Pairs, first_records
from conclave.storage.state.store import Applied, Staging, StateReader, StateStore
from conclave.storage.state.writeset import Stage, WriteSet

log = logging.getLogger(__name__)

PREFIX_BYTES: Final = 16
FLUSH_SECONDS: Final = 1.0
"""The age of the oldest committed change at which a flush is due. It bounds the replay after a restart."""
FLUSH_BYTES: Final = 16 << 20
"""The size of committed changes at which a flush is due."""
REPLAY_BYTES: Final = 64 << 20
"""The size of entries, including overwritten ones, at which a flush is due: a restart has to replay them."""
SAMPLED_RECORDS_MIN: Final = 256
"""The least number of records among which `has_records` chooses the one that it remembers."""
VERSION_BITS: Final = 64
"""Enough for each of `Overlay.versions`."""
# An *outcome* is the encrypted response in the entry of a forwarded request. Recent ones are kept, so that a standby whose
# leader has died can learn whether its request took effect.
OUTCOMES_MAX: Final = 16_384
OUTCOME_BYTES_MAX: Final = 32 << 20
OUTCOME_AGE_NS_MAX: Final = 120 * 10**9
"""How long the response to a forwarded request is kept; much longer than clients wait."""
_RECORD_OVERHEAD_BYTES: Final = 200  # a layer's dictionary entry and objects, for the bound on memory

type _Layer = defaultdict[bytes, dict[bytes, bytes | None]]  # prefix -> key -> value; None: deleted
type KeyCallback = Callable[[int, bytes], None]
type WriteSetCallback = Callable[[int, WriteSet], None]
# Appended to a prefix, this is greater than every key under that prefix, because keys are shorter.
_BEHIND_ALL: Final = b"\xff" * 64
_versions: Final = count(1)


class _Batch:
    """The net effect of committed entries on the two tables of the state. A `table` is 0 or 1; either can be the live one.

    Attributes:
        layers: the changes of each table.
        is_cleared: for each table, whether it is emptied before its changes.
        replay_bytes: the size of the entries.
    """

    __slots__ = ("_sizes_bytes", "is_cleared", "layers", "replay_bytes")

    def __init__(self) -> None:
        self.layers: tuple[_Layer, _Layer] = (defaultdict(dict), defaultdict(dict))
        self.is_cleared = [False, False]
        self._sizes_bytes = [0, 0]
        self.replay_bytes = 0

    @property
    def size_bytes(self) -> int:
        """The approximate memory use."""
        return sum(self._sizes_bytes)

    def take(self, table: int, puts: Sequence[tuple[bytes, bytes]], deletes: Sequence[bytes] = ()) -> None:
        """Set and delete keys of one table."""
        layer = self.layers[table]
        size = self._sizes_bytes[table]
        for key, value in puts:
            records = layer[key[:PREFIX_BYTES]]
            if key in records:  # The new value replaces an earlier change.
                size += len(value) - len(records[key] or b"")
            else:
                size += len(value) + len(key) + _RECORD_OVERHEAD_BYTES
            records[key] = value
        for key in deletes:
            records = layer[key[:PREFIX_BYTES]]
            if key in records:
                size -= len(records[key] or b"")
            else:
                size += len(key) + _RECORD_OVERHEAD_BYTES
            records[key] = None
        self._sizes_bytes[table] = size

    def clear(self, table: int) -> None:
        self.layers[table].clear()
        self._sizes_bytes[table] = 0
        self.is_cleared[table] = True

    def changes(self, table: int) -> dict[bytes, bytes | None]:
        return {key: value for records in self.layers[table].values() for key, value in records.items()}


class FlushJob:
    """One group of changes to be written to the state. Only `run` may be called from another thread."""

    def __init__(self, state: StateStore, batch: _Batch, applied: Applied) -> None:
        self.batch = batch
        self.applied = applied
        self.has_failed = False
        self._state = state

    def run(self) -> None:
        """Write the group in one synced transaction.

        Raises:
            Corrupt: the state contradicts the log; nothing was written.
            Full: nothing was written; `Overlay.begin_flush` returns the job again.
            Fenced: the content of the disk is unknown; every retry fails, too.
        """
        self.has_failed = False
        try:
            live = int(self.applied.is_swapped)
            self._state.flush(self.batch.changes(live), self.applied, self._staging(live))
        except BaseException:
            self.has_failed = True
            raise

    def _staging(self, live: int) -> Staging | None:
        staged = self.batch.changes(1 - live)
        is_cleared = self.batch.is_cleared
        if not staged and not any(is_cleared):
            return None
        return Staging(staged, clears_live=is_cleared[live], clears_staged=is_cleared[1 - live])


class Revision(Struct, gc=False):
    """A number that this process has never used, replaced at each change of the committed records; 0: unknown."""

    number: int = 0


class Overlay:
    """The state machine's changes in memory.

    Attributes:
        applied_index, applied_term: of the last applied entry.
        durable_index: of the last entry that was flushed to the state.
        membership: the membership record stored with the applied index.
        now_ns: the clock of the newest write set.
        staging_since: the index of the entry that began the staged state; 0 if there is none.
        swapped_at: the index of the last swap since this object was created or the state was replaced; 0 if there was none.
        followers: caches, by 16-byte prefix. Each gets the committed changes under its prefix. The references are weak.
        versions: a number for each 16-byte prefix. A committed change under it gives it one that this process has never used.
    """

    has_read_set = False  # A prepared write uses a substitute for the overlay that has one; see `Transaction`.

    def __init__(self, state: StateStore, *, keeps_outcomes: bool = True) -> None:
        self._state = state
        self._keeps_outcomes = keeps_outcomes
        self._key_callbacks: dict[bytes, list[KeyCallback]] = {}
        self._write_set_callbacks: list[WriteSetCallback] = []
        self.followers: MutableMapping[bytes, Follower] = WeakValueDictionary()
        self.versions: Memo[bytes, int] = Memo(lambda _: next(_versions), lambda *_: _RECORD_OVERHEAD_BYTES)
        self.revision = Revision()
        self._load()

    def _load(self) -> None:
        """Start with the state's content and empty layers."""
        applied = self._state.applied_record
        self.applied_index: int = applied.index
        self.applied_term: int = applied.term
        self.durable_index: int = applied.index
        self.membership: bytes = applied.membership
        self.now_ns: int = applied.time_ns
        self.staging_since: int = applied.staging_since
        self.swapped_at: int = 0
        self._staged_count = applied.staged_count
        self._live = int(applied.is_swapped)  # the number of the live table; `1 - self._live` is the staging one
        # By prefix and key: the index of the newest proposal, and its value (None: deleted).
        self._proposed: defaultdict[bytes, dict[bytes, tuple[int, bytes | None]]] = defaultdict(dict)
        # The index and the keys of each proposal, oldest first, so that a commit finds the changes to drop.
        self._proposed_keys: deque[tuple[int, list[bytes]]] = deque()
        self._batch = _Batch()
        self._job: FlushJob | None = None
        self._update_layers()
        self._dirty_since_seconds: float | None = None
        self._is_flush_wanted = False
        self._remembered: Cache[bytes, bytes] = Cache()  # for `has_records`: a record of each directory; it may be gone
        self._reset_followers()
        self._outcomes = _Outcomes(applied.index + 1)

    @property
    def state(self) -> StateStore:
        """The durable state below the layers."""
        return self._state

    def reload(self, state: StateStore | None = None) -> None:
        """Drop all layers, because a snapshot or another store has replaced the state. Subscriptions stay."""
        self._state = state or self._state
        self._load()

    # -- writing --

    def propose(self, index: int, write_set: WriteSet) -> None:
        """Show a write set, which this leader has put into the log at `index`, to uncommitted reads.

        Small writes share an entry, so several calls in a row may have the same index.
        """
        assert index >= max(self.last_proposed_index, self.applied_index + 1), "proposals come in order of their index"
        keys: list[bytes] = []
        if write_set.stage is Stage.NONE:  # staged records are not readable
            proposed = self._proposed
            for key, value in write_set.puts:
                proposed[key[:PREFIX_BYTES]][key] = (index, value)
                keys.append(key)
            for key in write_set.deletes:
                proposed[key[:PREFIX_BYTES]][key] = (index, None)
                keys.append(key)
        self._proposed_keys.append((index, keys))

    def drop_proposed(self) -> None:
        """Drop the proposed layer, after the loss of leadership."""
        self._proposed.clear()
        self._proposed_keys.clear()

    @property
    def last_proposed_index(self) -> int:
        """The newest index that is proposed but not applied; 0 if there is none."""
        return self._proposed_keys[-1][0] if self._proposed_keys else 0

    def apply(self, index: int, term: int, data: bytes) -> WriteSet | None:
        """Apply a committed entry.

        Args:
            index: one more than that of the last entry.
            term: of the entry.
            data: an encoded write set; empty for a new leader's no-op.

        Returns:
            the write set; None for a no-op.

        Raises:
            Corrupt: the data is no write set; nothing has changed.
        """
        assert index == self.applied_index + 1, f"entry {index} applied behind entry {self.applied_index}"
        write_set = WriteSet.decode(data) if data else None
        self.applied_index = index
        self.applied_term = term
        self._batch.replay_bytes += len(data)
        self._settle_proposed(index)
        if write_set is not None:
            self.now_ns = max(self.now_ns, write_set.time_ns)
            if write_set.stage is Stage.NONE:
                self._take(index, write_set)
            else:
                self._take_staged(index, write_set)
        return write_set

    def _take(self, index: int, write_set: WriteSet) -> None:
        self._batch.take(self._live, write_set.puts, write_set.deletes)
        if write_set.request_id and self._keeps_outcomes:
            self._outcomes.add(index, write_set.request_id, write_set.response, self.now_ns)
        self._publish(index, write_set)

    def apply_membership(self, index: int, term: int, membership: bytes) -> None:
        """Apply a committed membership change; the record is stored with the applied index."""
        assert index == self.applied_index + 1, f"entry {index} applied behind entry {self.applied_index}"
        self.applied_index = index
        self.applied_term = term
        self.membership = membership
        # A snapshot is made from the flushed state, and a new member can get it only once its membership has that member.
        self._is_flush_wanted = True
        self._settle_proposed(index)

    def _settle_proposed(self, index: int) -> None:
        """Drop proposed changes up to `index`; the committed entry replaces them."""
        proposed = self._proposed
        while self._proposed_keys and self._proposed_keys[0][0] <= index:
            _, keys = self._proposed_keys.popleft()
            for key in keys:
                prefix = key[:PREFIX_BYTES]
                records = proposed.get(prefix)
                if records is None or key not in records:
                    continue
                newest_index, _ = records[key]
                if newest_index <= index:  # Otherwise a later proposal has changed the key again.
                    del records[key]
                    if not records:
                        del proposed[prefix]

    # -- staging a snapshot that is being restored --

    def _take_staged(self, index: int, write_set: WriteSet) -> None:
        # BEGIN          empties the staging table, and begins a staging
        # PUTS           adds records to that table; ignored if no staging has begun
        # SWAP, REWIND   makes that table the live one if it has all `stage_count` records; otherwise like ABANDON
        # ABANDON        empties that table, and ends the staging
        if write_set.stage is Stage.PUTS:
            if self.staging_since:
                self._batch.take(1 - self._live, write_set.puts)
                self._staged_count += len(write_set.puts)
        elif write_set.stage is Stage.BEGIN:
            self._forget_staged(staging_since=index)
        elif write_set.stage.swaps and self.staging_since and self._staged_count == write_set.stage_count:
            self._swap(index)
            if write_set.stage is Stage.REWIND:
                self.now_ns = write_set.time_ns
        else:
            if write_set.stage.swaps:  # the same on every node: the entry has its index, and changes nothing
                log.error("a staged state is not whole and is dropped", extra={"index": index})
            self._forget_staged()
        # While a state is staged on disk, no snapshot of it can be sent. So the end of the staging is flushed without delay.
        if not self.staging_since:
            self._is_flush_wanted = True

    def _forget_staged(self, *, staging_since: int = 0) -> None:
        self._batch.clear(1 - self._live)
        self.staging_since = staging_since
        self._staged_count = 0

    def _swap(self, index: int) -> None:
        """Make the staged table the live one, and drop the old records."""
        self._batch.clear(self._live)
        self._reset_followers()
        self._live = 1 - self._live
        self.staging_since = 0
        self._staged_count = 0
        self.swapped_at = index
        self._update_layers()

    # -- reading --

    def get(self, key: bytes, *, uncommitted: bool) -> bytes | None:
        """Return a key's newest committed value, or with `uncommitted` its newest value."""
        prefix = key[:PREFIX_BYTES]
        if uncommitted and prefix in self._proposed and key in self._proposed[prefix]:
            _, value = self._proposed[prefix][key]
            return value
        for layer in self._layers:
            records = layer.get(prefix)
            if records is not None and key in records:
                return records[key]
        return None if self._is_below_hidden else self._state.get(key, self._live)

    def keys(self, prefix: bytes, *, uncommitted: bool, start: bytes = b"", limit: int | None = None) -> list[bytes]:
        """Return the keys of the records in one directory or table, in order.

        Args:
            prefix: 16 bytes.
            uncommitted: whether to include proposed changes.
            start: the lowest key to return; empty: from the beginning.
            limit: the most keys to return.
        """
        assert len(prefix) == PREFIX_BYTES, "one call stays within one directory or table"
        changes: dict[bytes, bytes | None] = {}
        for layer in reversed(self._layers):
            changes.update(layer.get(prefix, {}))
        # `below` has the keys of the state on disk. `_below_from` remembers which of them `changes` replaces. So the proposed
        # changes, which may still be dropped, are added only afterwards.
        below = self._below_from(prefix, start, changes) if changes else self._below(prefix, start)
        if uncommitted and prefix in self._proposed:
            changes = changes | {key: value for key, (_, value) in self._proposed[prefix].items()}
        return merged(below, changes, start, limit)

    @property
    def is_swapping(self) -> bool:
        """Whether the durable state is still the one before the last swap, perhaps with other keys."""
        return self.durable_index < self.swapped_at

    def read_range(self, keys: KeyRange, count_max: int, bytes_max: int) -> tuple[KeyRange, Pairs]:
        """Return the start of a range, as far as the limits allow, and all its committed records, in order.

        Raises:
            Corrupt: the state cannot be read.
        """
        assert not self.is_swapping, "a reader would see the other table"
        after = keys.after
        # The reader may already see the running flush. That is harmless: the flush's layer has the same changes.
        with closing(self.open_reader()) as reader:
            inside = takewhile(lambda pair: pair[0] <= keys.last, reader.pairs(after))
            flushed, is_cut = first_records(inside, after, count_max, bytes_max)
        read_up_to = flushed[-1][0] if is_cut else keys.last
        changes = self._changes_in(after, read_up_to)
        if not changes:
            return KeyRange(after, read_up_to), flushed
        # The unflushed changes may exceed the limits, so the range is cut once more.
        current = sorted((key, value) for key, value in (dict(flushed) | changes).items() if value is not None)
        records, is_cut_again = first_records(current, after, count_max, bytes_max)
        return KeyRange(after, records[-1][0] if is_cut_again else read_up_to), records

    def unflushed(self) -> dict[bytes, bytes | None]:
        """Return the committed changes that a reader may lack; None for a deleted key."""
        assert not self.is_swapping, "a reader would see the other table"
        return self._changes_in(b"", _BEHIND_ALL)

    def _changes_in(self, after: bytes, last: bytes) -> dict[bytes, bytes | None]:
        """Return the unflushed changes of the keys above `after`, up to `last`. Newer layers override older ones."""
        first_prefix = after[:PREFIX_BYTES]
        return {
            key: value
            for layer in reversed(self._layers)
            for prefix, records in layer.items()
            if first_prefix <= prefix <= last
            for key, value in records.items()
            if after < key <= last
        }

    def last_key(self, prefix: bytes, *, uncommitted: bool) -> bytes | None:
        """Return the greatest key of a table that grows at its end and shrinks at its front; None if it is empty.

        Each key must have a different time in the 8 bytes after the prefix.
        """
        last = max(max(layer.get(prefix, ()), default=b"") for layer in self._layers)
        if uncommitted:
            last = max((last, *self.proposed_keys(prefix)))
        low = 0
        high = 1 << 64
        # The state only reads forwards, so this bisects over the times: it asks for the first key from the middle time on.
        while low < high:
            middle = (low + high) // 2
            later = next(self._below(prefix, max(last + b"\0", prefix + middle.to_bytes(8, "big"))), None)
            if later is None:
                high = middle
            else:
                last = later
                low = middle + 1
        # `last` may have been deleted. The table shrinks only at its front, so then all its keys have been.
        return last if last and self.get(last, uncommitted=uncommitted) is not None else None

    def _below_from(self, prefix: bytes, start: bytes, changes: Container[bytes]) -> Iterator[bytes]:
        """Return the state's keys from `start` on, without a leading run of keys that the layers replace.

        A directory that is being emptied is read from its beginning repeatedly. Until the next flush ends, the state still
        has the deleted records, and each call would skip them again. So `_passed` remembers the end of that run.
        """
        passed = self._passed.get(prefix, b"")
        keys = self._below(prefix, max(start, passed))
        if start > passed:  # The keys between `passed` and `start` are not examined, so the run cannot be extended.
            return keys
        first = next((key for key in keys if key not in changes), None)
        if first is None:
            self._passed[prefix] = prefix + _BEHIND_ALL
            return iter(())
        self._passed[prefix] = first
        return chain((first,), keys)

    def has_records(self, prefix: bytes, *, uncommitted: bool, without: Collection[bytes] = ()) -> bool:
        """Whether a directory or table (16 bytes) has a record besides those `without`.

        Called for each deleted record. So it remembers one existing record, and searches again only when that is deleted.
        It chooses the middle one of those found, which stays longest when records are deleted in order, and reads more
        records as more are deleted. So emptying a directory takes time proportional to its records.
        """
        known = self._remembered.get(prefix)
        if known is not None and known not in without and self.get(known, uncommitted=uncommitted) is not None:
            return True
        found = self.keys(prefix, uncommitted=uncommitted, limit=SAMPLED_RECORDS_MIN + 2 * len(without))
        remaining = [key for key in found if key not in without]
        if not remaining:
            self._remembered.drop(prefix)
            return False
        self._remembered.put(prefix, remaining[len(remaining) // 2], _RECORD_OVERHEAD_BYTES)
        return True

    def has_marker(self, key: bytes) -> bool:
        """Whether a directory's marker, its record in the parent directory (`barrier/tree.py`), is committed or proposed."""
        return self.get(key, uncommitted=True) is not None

    def proposes_under(self, prefix: bytes) -> bool:
        """Whether anything of this directory or table (16 bytes) is proposed and not yet committed."""
        return prefix in self._proposed

    def proposed_keys(self, prefix: bytes) -> AbstractSet[bytes]:
        """Return the keys under a 16-byte prefix whose records are proposed and not yet committed."""
        return self._proposed.get(prefix, {}).keys()

    def outcome(self, request_id: bytes) -> tuple[int, bytes] | None:
        """Return index and encrypted response of a recently committed forwarded request, or None."""
        return self._outcomes.get(request_id)

    @property
    def outcomes_since(self) -> int:
        """The index from which on all outcomes are known. A request proposed later that is absent did not take effect."""
        return self._outcomes.since

    def _update_layers(self) -> None:
        """Compute the layers that a read consults, newest first, and whether they hide the state below."""
        # For `_below_from`, by prefix: the layers replace or delete all of the state's keys that are lower than this key.
        self._passed: dict[bytes, bytes] = {}
        batches = (self._batch,) if self._job is None else (self._batch, self._job.batch)
        layers: list[_Layer] = []
        self._is_below_hidden = False
        for batch in batches:
            layers.append(batch.layers[self._live])
            if batch.is_cleared[self._live]:
                # The table was emptied, so its older layer and its records on disk are void.
                self._is_below_hidden = True
                break
        self._layers = tuple(layers)

    def _below(self, prefix: bytes, start: bytes = b"") -> Iterator[bytes]:
        return iter(()) if self._is_below_hidden else self._state.keys(prefix, start, self._live)

    # -- the feed --
    #
    # The *feed* tells caches of committed changes, in four forms:
    #
    #   `subscribe`         a callback gets each write set, or each changed key of a directory
    #   `followers`         a cache (not a follower in Raft) gets one directory's changes, and learns of a replaced state
    #   `revision`          a number that changes with any record; a cache compares it with the one that it has stored
    #   `versions[prefix]`  the same, for the records of one directory

    @overload
    def subscribe(self, prefix: bytes, callback: KeyCallback) -> Callable[[], None]: ...
    @overload
    def subscribe(self, prefix: None, callback: WriteSetCallback) -> Callable[[], None]: ...
    def subscribe(self, prefix: bytes | None, callback: Callable[..., None]) -> Callable[[], None]:
        """Call back for every committed write, in order, before its response is sent.

        Args:
            prefix: 16 bytes: `callback(index, key)` for each key under it that was put or deleted.
                None: `callback(index, write_set)` for every write set.
            callback: must not raise; runs inside `apply`.

        Returns:
            a function that cancels the subscription.
        """
        callbacks = self._write_set_callbacks if prefix is None else self._key_callbacks.setdefault(prefix, [])
        callbacks.append(callback)

        def unsubscribe() -> None:
            callbacks.remove(callback)
            if prefix is not None and not callbacks:
                del self._key_callbacks[prefix]

        return unsubscribe

    def _reset_followers(self) -> None:
        self.versions.clear()
        self.revision.number = next(_versions)
        for follower in self.followers.values():
            follower.reset()

    def _tell_followers(self, write_set: WriteSet) -> None:
        follower_of = self.followers.get
        for key, _ in write_set.puts:
            if (follower := follower_of(key[:PREFIX_BYTES])) is not None:
                follower.note_put(key)
        for key in write_set.deletes:
            if (follower := follower_of(key[:PREFIX_BYTES])) is not None:
                follower.note_delete(key)

    def _publish(self, index: int, write_set: WriteSet) -> None:
        versions = self.versions
        key_callbacks = self._key_callbacks
        reported = []
        if write_set.puts or write_set.deletes:
            self.revision.number = next(_versions)
        # An entry's row of the event log is its last put. Deletes come first, so that this row is reported after all changes.
        for key in write_set.deletes + [key for key, _ in write_set.puts]:
            prefix = key[:PREFIX_BYTES]
            if prefix in versions:
                versions.drop(prefix)  # The next lookup draws a new number.
            if prefix in key_callbacks:
                reported.append(key)
        if self.followers:
            self._tell_followers(write_set)
        # Callbacks come last, because they may read through the caches.
        for on_write_set in tuple(self._write_set_callbacks):
            on_write_set(index, write_set)
        for key in reported:
            for on_key in tuple(key_callbacks.get(key[:PREFIX_BYTES], ())):
                on_key(index, key)

    # -- flushing --

    def open_reader(self, *, is_salvage: bool = False) -> StateReader:
        """Begin a consistent read of the flushed state."""
        return self._state.open_reader(is_salvage=is_salvage)

    @property
    def pending_bytes(self) -> int:
        """The approximate memory use of committed changes that are not flushed."""
        return self._batch.size_bytes + (self._job.batch.size_bytes if self._job is not None else 0)

    def flush_due(self, now_seconds: float) -> bool:
        """Whether `begin_flush` is due. After a failed flush it always is; the caller decides when to retry.

        Args:
            now_seconds: of a monotonic clock.
        """
        if self._job is not None:
            return self._job.has_failed
        if self.applied_index == self.durable_index:
            self._dirty_since_seconds = None
            return False
        if self._dirty_since_seconds is None:
            self._dirty_since_seconds = now_seconds
        return (
            self._is_flush_wanted
            or self._batch.size_bytes >= FLUSH_BYTES
            or self._batch.replay_bytes >= REPLAY_BYTES
            or now_seconds - self._dirty_since_seconds >= FLUSH_SECONDS
        )

    def begin_flush(self) -> FlushJob | None:
        """Return the committed changes as a job to be written; None if there are none or a flush is running.

        A job whose `run` failed is returned again, unchanged. After a successful `run`, call `finish_flush`.
        """
        if self._job is not None:
            return self._job if self._job.has_failed else None
        if self.applied_index == self.durable_index:
            return None
        applied = Applied(
            self.applied_index,
            self.applied_term,
            self.now_ns,
            self.membership,
            is_swapped=bool(self._live),
            staging_since=self.staging_since,
            staged_count=self._staged_count,
        )
        self._job = FlushJob(self._state, self._batch, applied)
        self._batch = _Batch()
        self._is_flush_wanted = False
        self._update_layers()
        return self._job

    def finish_flush(self, job: FlushJob) -> None:
        """Drop the flushed layer; reads find its changes in the state."""
        assert not job.has_failed, "only a flush that was written can be finished"
        if job is self._job:  # not if a snapshot has replaced the state meanwhile
            self._state.refresh()
            self.durable_index = job.applied.index
            self._dirty_since_seconds = None
            self._job = None
            self._update_layers()


class _Outcomes:
    """The responses to recently committed forwarded requests, bounded by number, bytes and age."""

    def __init__(self, since: int) -> None:
        self.since = since  # the index from which on no outcome has been dropped
        self._responses: dict[bytes, tuple[int, bytes]] = {}  # by request id: index and response
        self._order: deque[tuple[int, int, bytes]] = deque()  # time, index, request id
        self._bytes = 0

    def add(self, index: int, request_id: bytes, response: bytes, now_ns: int) -> None:
        before = self._responses.get(request_id)
        if before is not None:  # a later step of the same request; its response replaces the earlier one
            _, replaced = before
            self._bytes -= len(replaced)
        self._responses[request_id] = (index, response)
        self._order.append((now_ns, index, request_id))
        self._bytes += len(response)
        while self._exceeds_limits(now_ns):
            _, dropped_index, dropped_id = self._order.popleft()
            kept_index, kept_response = self._responses[dropped_id]
            if kept_index == dropped_index:  # Otherwise the response is that of a later step, and stays.
                del self._responses[dropped_id]
                self._bytes -= len(kept_response)
            self.since = dropped_index + 1

    def get(self, request_id: bytes) -> tuple[int, bytes] | None:
        return self._responses.get(request_id)

    def _exceeds_limits(self, now_ns: int) -> bool:
        if len(self._order) <= 1:  # The newest outcome always stays.
            return False
        oldest_ns, _, _ = self._order[0]
        return (
            len(self._order) > OUTCOMES_MAX
            or self._bytes > OUTCOME_BYTES_MAX
            or now_ns - oldest_ns > OUTCOME_AGE_NS_MAX
        )


def merged(below: Iterable[bytes], changes: dict[bytes, bytes | None], start: bytes, limit: int | None) -> list[bytes]:
    """Return the keys `below` (ascending) with `changes` (None deletes) laid over, from `start` on, `limit` at most."""
    if not changes:
        return list(islice(below, limit))
    kept = islice((key for key in below if key not in changes), limit)
    put = [key for key, value in changes.items() if value is not None and key >= start]
    if limit is not None and len(put) > limit:
        put = nsmallest(limit, put)
    return sorted(chain(kept, put))[:limit]
