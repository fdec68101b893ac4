"""The stream of one subscriber: a bounded queue that the hub fills, and its connection empties.

The *hub* reads the event log for all subscribers of a node (`hub.py`). A *cursor* is a position in that log, at which a
client can resume. The connection iterates over its `Subscriber`, which yields *pieces* in one of two forms:

* For server-sent events, a piece is bytes of the response. The last piece has the reason for the end.
* For a WebSocket, a piece is a MessagePack list of messages, in which an empty message stands for a ping. The reason for the
  end is raised.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from functools import cached_property
from typing import Final, NamedTuple, Protocol

import msgspec

from conclave.core.context.plans import Plan
from conclave.core.events.emitting import Event
from conclave.core.events.log import Cursor
from conclave.core.routing.namespaces import Namespace
from conclave.core.state.view import StateView
from conclave.sdk.engine import Request
from conclave.sdk.errors import RequestError
from conclave.system.events import formats
from conclave.system.events.access import Access, target_of
from conclave.system.events.index import narrowness
from conclave.system.events.selection import Selection
lazy from conclave.system.events.binary import to_protobuf

WAITING_MAX: Final = 1024
"""Events that may wait for one subscriber. All subscribers share the bytes of an event."""


class Notice:
    """A decoded event. Each form is encoded once for all subscribers.

    `frame` is the form for server-sent events. `line`, `operator_line` and `protobuf` are messages of a WebSocket.
    """

    def __init__(self, cursor: Cursor, view: StateView, event: Event, source: str) -> None:
        self.cursor = cursor
        self.namespace = view.namespace
        self.event = event
        self.target = target_of(view, event)  # its path, as policies judge it
        self.full_path = view.namespace.path + event.path
        self._source = source
        self._ahead_ns = view.ahead_at(cursor.time_ns)  # the cluster's time minus the wall clock, at the event

    @cached_property
    def frame(self) -> bytes:
        return formats.event_frame(self.cursor, self._json(self.event))

    @cached_property
    def line(self) -> bytes:
        """JSON with a line end, because Vault's command line prints messages as they are."""
        return self._json(self.event) + b"\n"

    @cached_property
    def operator_line(self) -> bytes:
        """JSON for Vault Secrets Operator, in which the metadata's `path` is replaced by the event's own path.

        That client compares `path` with `MOUNT/data/NAME`. An event of another route, such as the undeletion of a secret,
        would not match, and the client would overlook it.
        """
        return self._json(
            msgspec.structs.replace(self.event, metadata={**self.event.metadata, "path": self.event.path})
        )

    @cached_property
    def protobuf(self) -> bytes:
        return to_protobuf(self.cursor, self.namespace.path, self.event)

    def _json(self, event: Event) -> bytes:
        return formats.to_json(self.cursor, self.namespace.path, event, self._source, self._ahead_ns)


class Wish(NamedTuple):
    """A request for a subscription.

    Attributes:
        cursor: the client has all events up to this one. None starts with the next event, or for Vault Secrets Operator with
            those from `since_ns` on.
        is_binary: whether a WebSocket's messages are in protobuf.
        is_operator: whether the client is Vault Secrets Operator, according to its `User-Agent`.
    """

    plan: Plan
    request: Request
    selection: Selection
    cursor: Cursor | None
    is_websocket: bool
    is_binary: bool
    is_operator: bool = False
    since_ns: int = 0


class Owner(Protocol):
    """The hub, as a subscriber sees it."""

    def has_taken(self, subscriber: Subscriber) -> None:
        """Note that a subscriber's queue is empty again."""

    def leave(self, subscriber: Subscriber) -> None:
        """Forget a subscriber, unless that has happened."""


class Subscriber:
    """One subscription. It is also the streamed body of its response: a `Download` of `sdk/messages.py`.

    Attributes:
        start: the cursor at its beginning.
        cursor: its progress: each event up to this one has been queued, or is not for this subscriber.
        waiting: the encoded events and heartbeats that its connection has not taken.
    """

    def __init__(self, owner: Owner, wish: Wish, access: Access, start: Cursor) -> None:
        self.wish = wish
        self.access = access
        self.start = self.cursor = start
        self.waiting: list[bytes] = []
        self._owner = owner
        self._namespace = wish.plan.location.namespace
        self._arrived = asyncio.Event()
        self._end: RequestError | None = None
        self._is_closed = False

    # -- for the hub --

    def paths(self) -> list[str]:
        """Return patterns for the hub's index, which cover the paths of all its events, from the root namespace.

        An event must be both selected and permitted. So either set of patterns will do, and the narrower one is returned.
        """
        selection = self.wish.selection
        selected = ("*",) if selection.namespaces or not selection.paths else selection.paths
        selected_paths = [self._namespace.path + each for each in selected]
        return max(selected_paths, self.access.paths(), key=narrowness)

    def follows(self, namespace: Namespace) -> bool:
        """Whether it asks for events of a namespace."""
        below = namespace.path.removeprefix(self._namespace.path)
        return namespace.is_within(self._namespace.id) and self.wish.selection.has_namespace(below)

    def wants(self, notice: Notice) -> bool:
        """Whether it still needs an event, asks for it, and may see it."""
        subscribed = self._namespace
        if notice.cursor <= self.cursor or not notice.namespace.is_within(subscribed.id):
            return False
        if not self.access.permits(notice.namespace.path, notice.target, notice.event.type):
            return False
        namespace_below = notice.namespace.path[len(subscribed.path) :]
        return self.wish.selection.matches(notice.event, namespace_below, subscribed.path)

    def push(self, notice: Notice) -> None:
        wish = self.wish
        self.cursor = notice.cursor
        if not wish.is_websocket:
            self._add(notice.frame)
        elif wish.is_binary:
            self._add(notice.protobuf)
        elif wish.is_operator:
            self._add(notice.operator_line)
        else:
            self._add(notice.line)

    def beat(self) -> None:
        """Send a heartbeat, unless its connection has something to send anyway."""
        if not self.waiting:
            # For a WebSocket, the empty message is a ping. A checkpoint tells the client the current cursor.
            self._add(b"" if self.wish.is_websocket else formats.checkpoint_frame(self.cursor))

    def end(self, reason: RequestError) -> None:
        """End the stream. Waiting events are dropped: the client's cursor precedes them, so it can resume without loss."""
        self._end = reason
        self.waiting = []
        self._arrived.set()

    def _add(self, encoded: bytes) -> None:
        self.waiting.append(encoded)
        self._arrived.set()

    # -- for its connection --

    async def __aiter__(self) -> AsyncIterator[bytes]:
        """Yield the pieces of the stream."""
        is_websocket = self.wish.is_websocket
        join: Callable[[list[bytes]], bytes] = msgspec.msgpack.encode if is_websocket else b"".join
        if not is_websocket:
            yield formats.RETRY + formats.checkpoint_frame(self.start)
        while True:
            await self._arrived.wait()
            if self._end is not None or self._is_closed:
                break
            self._arrived.clear()
            taken, self.waiting = self.waiting, []
            self._owner.has_taken(self)
            yield join(taken)
        if self._end is not None:
            if is_websocket:
                raise self._end
            yield formats.end_frame(self._end)

    def close(self) -> None:
        self._is_closed = True
        self._arrived.set()
        self._owner.leave(self)
