"""The rows of the event log, and cursors into it.

The event log keeps recent events (`emitting.py`) in the replicated state, so that a subscriber can continue where it stopped.
A *row* is one record with all events of one entry of the consensus log. Its key has the time of that entry
(`storage/state/event_rows.py`), which is later than that of every earlier row. So the rows are in the order of the commits on
every node, and need no counter that all writes would share.

A *cursor* names an event by its row, and is valid while that row exists. Rows are only deleted from the front, or all at
once when the recording stops or a snapshot is restored. So no event is missing after a valid cursor.
"""

import re
from typing import Final, NamedTuple

import msgspec

from conclave.core.events.emitting import START
from conclave.core.state.view import StateView
from conclave.sdk.errors import InvalidRequest
from conclave.storage.state.event_rows import EVENT_TABLE, row_key, time_of

_CURSOR: Final = re.compile(r"([0-7][0-9a-f]{15})-(\d{1,6})", re.ASCII)
_decode_row = msgspec.msgpack.Decoder(list[bytes]).decode


class Cursor(NamedTuple):
    """The position of an event: the time of its row, and its place in that row, from 1. Place 0 precedes the row's events."""

    time_ns: int
    place: int

    @classmethod
    def parse(cls, text: str) -> Cursor:
        """Return the cursor with this text, or raise `InvalidRequest`."""
        found = _CURSOR.fullmatch(text.strip())
        if found is None:
            raise InvalidRequest("the cursor is not the id of an event")
        return cls(int(found[1], 16), int(found[2]))

    def __str__(self) -> str:
        return f"{self.time_ns:016x}-{self.place}"


class CursorExpired(InvalidRequest):
    """Some events after a cursor are not in the log."""

    def __init__(self) -> None:
        super().__init__("the cursor is too old: read the current state again, and subscribe without a cursor")


class EventLog:
    """The log as one transaction sees it. It returns events in their stored form, which `emitting.opened` decodes."""

    def __init__(self, view: StateView) -> None:
        self._transaction = view.transaction
        self._barrier = view.barrier

    def first(self, since_ns: int = 0) -> Cursor | None:
        """Return the cursor that precedes all events of the log, or all from a time on; None if there is no such row."""
        keys = self._transaction.keys(EVENT_TABLE, row_key(since_ns), 1)
        return Cursor(time_of(keys[0]), 0) if keys else None

    def head(self) -> Cursor | None:
        """Return the cursor of the newest event; None if the log is empty."""
        key = self._transaction.last_key(EVENT_TABLE)
        return None if key is None else Cursor(time_of(key), len(self.row(key)))

    def after(self, cursor: Cursor, rows_max: int) -> list[tuple[Cursor, bytes]]:
        """Return the events after a cursor, in order; none at the end of the log.

        The result has the rest of the cursor's row, and then at most `rows_max` whole rows. It ends earlier, at the end of a
        row, once it has `rows_max` events.

        Raises:
            CursorExpired: the log lacks the cursor's event. A node that lags behind the cursor lacks it, too, so such a node
                must wait for a read barrier first.
        """
        keys = self._transaction.keys(EVENT_TABLE, row_key(cursor.time_ns), rows_max + 1)
        if not keys or time_of(keys[0]) != cursor.time_ns:
            raise CursorExpired
        events = self.at(keys[0])
        if cursor.place > len(events):
            raise CursorExpired
        del events[: cursor.place]
        for key in keys[1:]:
            if len(events) >= rows_max:
                break
            events += self.at(key)
        return events

    def at(self, key: bytes) -> list[tuple[Cursor, bytes]]:
        """Return the events of the row with this key; none if it was deleted.

        A caller that subscribes to the overlay's changes of `EVENT_TABLE` knows the keys of new rows. For it, this is much
        faster than `after`, which looks at all unflushed rows.
        """
        time_ns = time_of(key)
        return [(Cursor(time_ns, place), stored) for place, stored in enumerate(self.row(key), 1)]

    def row(self, key: bytes) -> list[bytes]:
        """Return the events of a row like `at`, without their cursors."""
        encrypted = self._transaction.get(key)
        if encrypted is None:
            return []
        events = _decode_row(self._barrier.decrypt_record(key, encrypted))
        # `START` is no event. It only gives an empty log a row, so that there is a cursor.
        return [stored for stored in events if stored != START] if START in events else events
