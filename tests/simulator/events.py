"""The event log of whole vaults: across crashes and elections, it has exactly the writes that happened, in their order."""

from collections import defaultdict

from conclave.core.events.emitting import opened
from conclave.core.events.log import Cursor, CursorExpired, EventLog


class EventChecker:
    """Compares what a subscriber gets from any node with what writers were told. A write is its path and its version."""

    def __init__(self, fail):
        self._fail = fail
        self._cursor = None
        self._received = []
        self._acknowledged = []  # each write, with the number of writes that were acknowledged before it began

    @property
    def acknowledged_count(self):
        return len(self._acknowledged)

    def acknowledged(self, path, version, earlier_count):
        self._acknowledged.append(((path, version), earlier_count))

    def follow(self, view, rows_max):
        """Reconnect to a node, which may lag behind the cursor, and get some events."""
        log = EventLog(view)
        self._cursor = self._cursor or log.first()
        if self._cursor is None or (log.head() or Cursor(0, 0)) < self._cursor:
            return
        try:
            events = log.after(self._cursor, rows_max)
        except CursorExpired:
            self._fail(f"the cursor {self._cursor} is not in the log of a node that is ahead of it")
            return
        self._received += _writes(view, events)
        self._cursor = events[-1][0] if events else self._cursor

    def judge(self, view, versions):
        """Check the log of a node that has applied everything; `versions` has the newest version of each path."""
        self.follow(view, 1 << 20)
        log = EventLog(view)
        writes = _writes(view, log.after(log.first(), 1 << 20))
        if writes != self._received:
            self._fail("the subscriber has got other events than the log has")
        logged = defaultdict(list)
        for path, version in writes:
            logged[path].append(version)
        if logged != {path: list(range(1, newest + 1)) for path, newest in versions.items()}:
            self._fail("the events of a secret are not its versions, each once and in order")
        self._check_order({write: place for place, write in enumerate(writes)})

    def _check_order(self, places):
        latest = [-1]  # the greatest place among the first n acknowledged writes
        for write, earlier_count in self._acknowledged:
            place = places.get(write, -1)
            if place <= latest[earlier_count]:
                self._fail(f"the event of {write} is missing, or precedes that of an earlier write")
            latest.append(max(latest[-1], place))


def _writes(view, events):
    found = (opened(view, stored)[1] for _, stored in events)
    return [(event.path, int(event.metadata["current_version"])) for event in found if event.type == "kv-v2/data-write"]
