"""Collects the events of a node in memory, as a subscriber with the root token would get them."""

from typing import Final, NamedTuple

from conclave.core.events.demand import want_events
from conclave.core.events.emitting import opened
from conclave.core.events.log import EventLog
from conclave.core.local_node import LocalNode
from conclave.core.state.state_machine import result_of
from conclave.storage.state.event_rows import EVENT_TABLE

_FOREVER_NS: Final = 1 << 62


class Event(NamedTuple):
    """A committed event.

    Attributes:
        path: within its namespace, with the mount's path.
        metadata: without the fields that every event has.
        namespace: "team/"; empty for the root namespace.
    """

    type: str
    path: str
    metadata: dict[str, str] = {}  # noqa: RUF012  # nobody changes it
    namespace: str = ""


class Recorder:
    """The events of one unsealed node."""

    def __init__(self, node: LocalNode) -> None:
        self._node = node
        self._events: list[Event] = []

    async def start(self) -> None:
        """Start the recording; the node must lead."""
        node = self._node
        transaction = self._node.store.writing()
        node.store.overlay.subscribe(EVENT_TABLE, self._row_changed)
        # A node records events only while somebody wants them.
        want_events(node.reading(transaction), _FOREVER_NS)
        await result_of(lambda done: node.store.commit(transaction, done))

    def take(self) -> list[Event]:
        """Return the events since the last call."""
        events, self._events = self._events, []
        return events

    def _row_changed(self, _index: int, key: bytes) -> None:
        # The event log has a row for each log entry with events. A deleted row is reported, too, and yields no events.
        root = self._node.reading()
        for _, stored in EventLog(root).at(key):
            found = opened(root, stored)
            if found is None:  # The event's namespace has been deleted.
                continue
            view, event = found
            self._events.append(Event(event.type, event.path, dict(event.metadata), view.namespace.path))
