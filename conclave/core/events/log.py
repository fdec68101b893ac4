"""The rows of the event log, and cursors into it.

The table `event-log` has one row for each entry with events. Its time is that of the entry, and is later than that of every
earlier row. So the table is in the order of the commits on every node, and needs no counter that all writes would share.

A cursor names an event by its row. It is valid while that row exists, and recording has not stopped since. That one rule
covers trimming, pauses of the recording, restored snapshots, and cursors of another cluster.
"""

import re
from typing import Final, NamedTuple

import msgspec

from conclave.core.events.emitting import START, is_recording
from conclave.core.state.view import TABLE_EVENTS, StateView, area_id
from conclave.sdk.errors import InvalidRequest
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.tables import OrderedTable

_CURSOR: Final = re.compile(r"([0-7][0-9a-f]{15})-(\d{1,6})", re.ASCII)
_decode_row = msgspec.msgpack.Decoder(list[bytes]).decode


class Cursor(NamedTuple):
    """The position of an event: the time of its row, and its place in that row."""

    time_ns: int
    place: int

    @classmethod
    def parse(cls, text: str) -> "Cursor":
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


def new_row(barrier: Barrier, time_ns: int, events: list[bytes]) -> tuple[bytes, bytes]:
    """Return the storage key and the encrypted row for the events of an entry."""
    key = barrier.row_key(area_id(barrier, TABLE_EVENTS), time_ns, b"")
    return key, barrier.encrypt_record(key, msgspec.msgpack.encode(events))


class EventLog:
    """The log as one transaction sees it."""

    def __init__(self, view: StateView) -> None:
        self._view = view
        self._table = OrderedTable(view.transaction, view.barrier, area_id(view.barrier, TABLE_EVENTS))

    def head(self) -> Cursor | None:
        """Return the cursor of the newest event; None while nothing is recorded."""
        time_ns = self._table.last_time()
        if time_ns is None or not is_recording(self._view):
            return None
        ((_, row),), _ = self._table.piece(self._table.key_of(time_ns, b""), 1)
        return Cursor(time_ns, len(_decode_row(row)) - 1)

    def after(self, cursor: Cursor, rows_max: int) -> list[tuple[Cursor, bytes]]:
        """Return the next events in order, each for `emitting.opened`; none at the end of the log.

        Raises:
            CursorExpired: see there. A node that may lag behind the cursor must wait for a read barrier first.
        """
        rows, _ = self._table.piece(self._table.key_of(cursor.time_ns, b""), rows_max + 1)
        if not rows or rows[0][0] != cursor.time_ns or not is_recording(self._view):
            raise CursorExpired
        events = [
            (position, stored)
            for time_ns, row in rows
            for place, stored in enumerate(_decode_row(row))
            if (position := Cursor(time_ns, place)) > cursor
        ]
        if any(stored == START for _, stored in events):
            raise CursorExpired
        return events
