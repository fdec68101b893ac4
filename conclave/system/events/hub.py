"""The subscribers of one node's events, and the tasks that serve them. Without subscribers, nothing runs.

The event log consists of *rows*, each with the events of one log entry. A stored event starts with its *topic*, a hash of its
namespace, directory and type (`storage/state/event_rows.py`). A *cursor* is the position of an event in that log. The cluster
*records* events only while some node asks for that (`core/node/event_demand.py`).

* *Live* subscribers share one reader, which new rows wake. It decodes each event once, and finds its subscribers by an
  index. It remembers the topics that the index has nobody for; their events are not decoded, and rarely wake it.
* Subscribers that are *behind*, such as one that reconnects with an old cursor, share a second reader. It pauses between
  pieces of the log, and serves only the *hungry* ones, whose connections have emptied their queues. A subscriber becomes live
  when it reaches the live reader's position.
* The live reader *loses track* if it lags too far, a row is gone, the recording stops, or the state is replaced. All
  subscribers then fall behind, and the live reader starts again at the end of the log.
* Two timers run every second: one confirms that this node has a majority and keeps the recording on; one starts heartbeats.

A subscriber can be in several of the hub's sets at once; one that is not in `_behind` is live:

    set        it enters when                                       it leaves when
    _behind    its cursor is before the live reader's position      the second reader has brought it there
    _hungry    it is behind, and its queue is empty                 the second reader has served it a piece
    _stale     a record of its access changes, or that expires      its access has been checked again
    _beating   the tick of its heartbeat has come                   the live reader has sent the heartbeat

Both readers are generators, in which each `yield` ends a short *step*; `_run` lets other work run between steps. Before each
event, they authorize each subscriber again whose token, policies or other records have changed (`access.py`).
"""

import asyncio
import logging
import sys
from collections import deque
from collections.abc import Callable, Coroutine, Iterable, Iterator
from time import perf_counter
from typing import Any, Final, override

from conclave.caching import Cache
from conclave.cluster.errors import ClusterError
from conclave.core.events.emitting import namespace_of, opened
from conclave.core.events.log import Cursor, CursorExpired, EventLog
from conclave.core.levels import Level
from conclave.core.local_node import VAULT_IS_SEALED, Event, LocalNode
from conclave.core.node.event_demand import EventDemand
from conclave.core.node.forwarding import NO_LEADER
from conclave.core.node.runner import STOPPING
from conclave.core.scope import ENDED
from conclave.core.standing import STOPPED
from conclave.core.state.gate import CORRUPT
from conclave.core.state.role import DEMOTED
from conclave.core.state.view import AREA_UNSEALED, StateView
from conclave.core.tokens.store import NEVER_NS
from conclave.sdk.errors import Gone, RequestError, Sealed, TooManyRequests, Unavailable, forget_frames, kind_of
from conclave.storage.state.event_rows import EVENT_TABLE, TOPIC_BYTES, count_of, time_of, topic_of
from conclave.system.events.access import Checker, Dependents
from conclave.system.events.formats import source_of
from conclave.system.events.index import PatternIndex
from conclave.system.events.subscriber import WAITING_MAX, Notice, Owner, Subscriber, Wish

log = logging.getLogger(__name__)

SUBSCRIBERS_MAX: Final = 6000
"""Of one node; fewer than a listener's connections, so that requests still get through."""
HEARTBEAT_SECONDS: Final = 10
TICK_SECONDS: Final = 1.0
UNREAD_ROWS_MAX: Final = 8192
"""If the live reader lags by more, its subscribers catch up from the log."""
PIECE_EVENTS: Final = 128
"""Events that are read at once for subscribers that are behind."""
STEPS_AT_ONCE: Final = 128
SECONDS_AT_ONCE: Final = 0.002
"""A reader lets other work run after `STEPS_AT_ONCE` steps, or after this time."""
PAUSE_SECONDS_MAX: Final = 0.05
"""After a piece, the second reader pauses as long as it has worked, but at most this long."""

TOO_SLOW: Final = "this subscriber is too slow; subscribe again with the last cursor"
LACKS_KEY: Final = "this node lacks the key of a namespace; subscribe again with the last cursor"
_REASONS: Final = {
    Gone: "cursor_too_old",
    TooManyRequests: "too_slow",
    Sealed: "unavailable",
    Unavailable: "unavailable",
}
"""The label in the metric of ended streams, by the kind of error."""
_BEFORE_ALL: Final = Cursor(0, 0)


class Hub(Owner):
    """The subscriptions of one node."""

    def __init__(self, node: LocalNode, event_demand: EventDemand) -> None:
        self._node = node
        self._event_demand = event_demand
        self._metrics = node.pipeline.metrics
        self._checker = Checker(node)
        self._subscribers: dict[Subscriber, int] = {}  # with the tick of their heartbeats
        self._index: PatternIndex[Subscriber] = PatternIndex()
        self._is_wanted: Cache[bytes, bool] = Cache()  # by topic, until the index changes
        self._dependents: Dependents[Subscriber] = Dependents(node.store.overlay, self._records_changed)
        self._stale: set[Subscriber] = set()  # their access must be checked again
        self._next_expiry_ns = NEVER_NS  # when the first subscriber's access expires
        self._behind: set[Subscriber] = set()
        self._hungry: dict[Subscriber, None] = {}  # those that are behind and have room, the longest waiting first
        self._beating: set[Subscriber] = set()  # their heartbeat is due
        self._tick = 0

        self._kept_view: StateView | None = None
        self._source = ""  # names this cluster in each event
        self._position = _BEFORE_ALL  # of the last event that the live reader has begun to deliver
        self._unread: deque[bytes] = deque()  # keys of rows
        self._newest_ns = 0  # the time of the last row
        self._has_lost_track = False
        self._has_work = asyncio.Event()
        self._has_hungry = asyncio.Event()
        self._scope = ENDED  # open while there are subscribers

    # -- subscribers --

    async def subscribe(self, wish: Wish) -> Subscriber:
        """Start a subscription. The caller has passed a read barrier, so this node has each cursor that a client can have.

        Raises:
            RequestError: the cursor is too old, there are too many subscribers, or the recording cannot be started.
        """
        if self._event_demand.is_due() or self._head() is None:
            await self._event_demand.renew()
        if self._node.role.is_secondary:
            raise Unavailable(DEMOTED)
        if wish.cursor is not None:
            self._events_after(wish.cursor, 0)  # raises if the cursor is too old
        if len(self._subscribers) >= SUBSCRIBERS_MAX:
            raise TooManyRequests(f"this node already has {SUBSCRIBERS_MAX} subscribers; try another one")
        access = self._checker.check(wish.plan, wish.request, wish.selection.types)
        start = self._start_of(wish)
        if start is None:
            raise Unavailable("the recording of events has been interrupted; try again")
        if self._node.is_stopping:
            raise Unavailable(STOPPING)
        if not self._subscribers:
            self._start()
        subscriber = Subscriber(self, wish, access, start)
        heartbeat_tick = (self._tick + len(self._subscribers)) % HEARTBEAT_SECONDS  # This spreads the heartbeats.
        self._subscribers[subscriber] = heartbeat_tick
        self._metrics.event_subscribers.set(len(self._subscribers))
        self._index_and_watch(subscriber)
        if start < self._position:
            self._fall_behind(subscriber)
        return subscriber

    def _start_of(self, wish: Wish) -> Cursor | None:
        """Return the cursor after which a new subscription begins; None if events are not being recorded."""
        if wish.cursor is not None:
            return wish.cursor
        if wish.since_ns:
            return EventLog(self._view()).first(wish.since_ns) or self._head()
        return self._head()

    @override
    def leave(self, subscriber: Subscriber) -> None:
        if self._subscribers.pop(subscriber, None) is None:
            return
        self._index.discard(subscriber)
        self._dependents.remove(subscriber, subscriber.access.read)
        self._hungry.pop(subscriber, None)
        for group in (self._stale, self._behind, self._beating):
            group.discard(subscriber)
        self._metrics.event_subscribers.set(len(self._subscribers))
        if not self._subscribers:
            self._scope.end()

    @override
    def has_taken(self, subscriber: Subscriber) -> None:
        if subscriber in self._behind:
            self._hungry[subscriber] = None
            self._has_hungry.set()

    def _end(self, subscribers: Iterable[Subscriber], reason: RequestError) -> None:
        forget_frames(reason)
        # The list is a copy, because `leave` changes the collections that callers pass.
        for subscriber in [each for each in subscribers if each in self._subscribers]:
            self._metrics.event_streams_ended.add(_REASONS.get(kind_of(reason), "denied"))
            subscriber.end(reason)
            self.leave(subscriber)

    def _index_and_watch(self, subscriber: Subscriber) -> None:
        """Put a subscriber into the index, and watch the records and the expiry on which its access depends."""
        self._index.put(subscriber, subscriber.paths(), subscriber.wish.selection.types)
        self._is_wanted.clear()
        self._dependents.add(subscriber, subscriber.access.read)
        self._next_expiry_ns = min(self._next_expiry_ns, subscriber.access.until_ns)

    def _fall_behind(self, subscriber: Subscriber) -> None:
        self._behind.add(subscriber)
        if not subscriber.waiting:
            self.has_taken(subscriber)

    # -- following the node --

    def _start(self) -> None:
        node = self._node
        overlay = self._node.store.overlay
        self._source = source_of(self._view())
        self._start_at_head()
        scope = self._scope = node.scope(Level.UNSEALED).child("subscribers of events")
        scope.defer(self._stopped)
        scope.defer(overlay.subscribe(EVENT_TABLE, self._row_changed))
        node.subscribe(scope, Event.STATE_REPLACED, self._state_replaced)
        node.subscribe(scope, Event.ROLE_CHANGED, self._role_changed)
        node.subscribe(scope, Event.STATE_FAILED, lambda: self._end(self._subscribers, Unavailable(CORRUPT)))
        for work in (self._follow, self._catch_up, self._keep_current, self._schedule_heartbeats):
            scope.spawn(self._guarded(work))

    def _stopped(self) -> None:
        self._end(self._subscribers, Sealed(VAULT_IS_SEALED))  # Only a seal ends the scope before they have left.
        # A sealed node keeps neither policies nor keys.
        self._checker = Checker(self._node)
        self._kept_view = None

    async def _guarded(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run a task. If it cannot go on, all streams end, so that their clients move to another node."""
        try:
            await work()
        except ClusterError:
            self._end(self._subscribers, self._node.unavailable(NO_LEADER))
        except Exception as error:  # noqa: BLE001  # the edge of a task
            reason = error if isinstance(error, RequestError) else self._node.failure(error)
            self._end(self._subscribers, Unavailable(*reason.messages))

    def _start_at_head(self) -> None:
        self._position = EventLog(self._view()).head() or _BEFORE_ALL
        self._newest_ns = self._position.time_ns
        self._has_lost_track = False
        self._unread = deque()

    def _row_changed(self, _index: int, key: bytes) -> None:
        """Queue a new row for the live reader. The state calls this for each row that is written or deleted."""
        time_ns = time_of(key)
        # The call does not say which of the two has happened. But rows are written once, in the order of their times:
        #
        #     before `_newest_ns`    an old row was trimmed from the log
        #     at `_newest_ns`        the newest row was deleted; trimming does that only when the recording stops
        #     after `_newest_ns`     the row is new
        if time_ns < self._newest_ns:
            return
        has_recording_stopped = time_ns == self._newest_ns
        if has_recording_stopped or len(self._unread) >= UNREAD_ROWS_MAX:
            self._has_lost_track = True
            self._has_work.set()
            return
        self._newest_ns = time_ns
        # An unknown topic counts as wanted, until an event with it has been decoded.
        can_pass_unread = self._is_idle(time_ns) and not self._is_wanted.get(topic_of(key), True)
        if can_pass_unread:  # Nobody wants this row, so the position passes it without waking the reader.
            self._position = Cursor(time_ns, count_of(key))
        else:
            self._unread.append(key)
            self._has_work.set()

    def _is_idle(self, time_ns: int) -> bool:
        """Whether the live reader has passed all earlier rows, and the index is current."""
        if self._unread or self._stale or self._has_lost_track:
            return False
        return time_ns < self._next_expiry_ns

    def _records_changed(self, affected: set[Subscriber]) -> None:
        self._stale |= affected
        self._has_work.set()

    def _role_changed(self) -> None:
        if self._node.role.is_secondary:
            self._end(self._subscribers, Unavailable(DEMOTED))
        elif self._node.store.gate.is_stopped:
            self._end(self._subscribers, Unavailable(STOPPED))

    def _state_replaced(self) -> None:
        self._stale.update(self._subscribers)
        self._has_lost_track = True
        self._has_work.set()

    async def _keep_current(self) -> None:
        """Keep the recording on, and confirm that this node has a majority. Without one, the read barrier raises."""
        node = self._node
        while True:
            if self._event_demand.is_due():
                await self._event_demand.renew()
            await asyncio.sleep(TICK_SECONDS)
            if not node.replica.has_read_lease():
                await node.replica.read_barrier()

    async def _schedule_heartbeats(self) -> None:
        while True:
            await asyncio.sleep(TICK_SECONDS)
            self._tick = (self._tick + 1) % HEARTBEAT_SECONDS
            self._beating.update(each for each, tick in self._subscribers.items() if tick == self._tick)
            self._has_work.set()

    # -- the live reader --

    async def _follow(self) -> None:
        while True:
            await self._has_work.wait()
            self._has_work.clear()
            await _run(self._live_steps())

    def _live_steps(self) -> Iterator[None]:
        while self._unread and not self._has_lost_track:
            yield from self._check_access()
            # The row stays in `_unread` until it is delivered, so that `_row_changed` cannot move the position past it.
            yield from self._read_row(self._unread[0])
            self._unread.popleft()
            if self._beating:
                yield from self._beat()
        if self._has_lost_track:
            self._find_track()
        yield from self._check_access()
        yield from self._beat()

    def _read_row(self, key: bytes) -> Iterator[None]:
        view = self._view()
        time_ns = time_of(key)
        events = EventLog(view).row(key)
        if not events and view.transaction.get(key) is None:  # The row is gone.
            self._has_lost_track = True
        for place, stored in enumerate(events, 1):
            # Checking a stale subscriber changes the index, so `_is_wanted` may be outdated while there is one.
            if self._stale or self._is_wanted.get(stored[:TOPIC_BYTES], True):
                cursor = self._position = Cursor(time_ns, place)
                yield from self._deliver(view, cursor, stored, lambda subscriber: subscriber not in self._behind)
        if events:
            self._position = Cursor(time_ns, len(events))
        yield

    def _find_track(self) -> None:
        """Let all subscribers catch up from the log, which also tells whether their cursors are still valid."""
        for subscriber in self._subscribers:
            # `_advance` comes first, because it moves only live subscribers.
            self._advance(subscriber)
            self._fall_behind(subscriber)
        self._start_at_head()

    def _beat(self) -> Iterator[None]:
        while self._beating:
            subscriber = self._beating.pop()
            self._advance(subscriber)
            subscriber.beat()
            yield

    def _advance(self, subscriber: Subscriber) -> None:
        """Move the cursor of a live subscriber past the events that were not for it; only between two events."""
        if subscriber not in self._behind:
            subscriber.cursor = max(subscriber.cursor, self._position)

    # -- the reader for those that are behind --

    async def _catch_up(self) -> None:
        """Serve the hungry subscribers, one piece of the log at a time.

        Every other piece starts at the oldest cursor, so that slow subscribers reach the others and then share their pieces.
        The pieces in between start at the subscriber that has waited longest, so that none starves.
        """
        takes_oldest = False
        while True:
            while not self._hungry:
                self._has_hungry.clear()
                await self._has_hungry.wait()
            began = perf_counter()
            takes_oldest = not takes_oldest
            start = min(each.cursor for each in self._hungry) if takes_oldest else next(iter(self._hungry)).cursor
            await _run(self._piece_steps(start))
            await asyncio.sleep(min(perf_counter() - began, PAUSE_SECONDS_MAX))

    def _piece_steps(self, start: Cursor) -> Iterator[None]:
        """Deliver the piece after `start` to all hungry subscribers whose cursors lie within it."""
        try:
            events = self._events_after(start, PIECE_EVENTS)
        except Gone as error:
            self._end([each for each in self._hungry if each.cursor == start], error)
            return
        end = start
        if events:
            end, _ = events[-1]
        view = self._view()
        served = {each for each in self._hungry if start <= each.cursor <= end}
        for cursor, stored in events:
            yield from self._deliver(view, cursor, stored, served.__contains__)
        for subscriber in served & self._behind:  # Some may have left between the steps.
            subscriber.cursor = end
            self._hungry.pop(subscriber, None)
            if end >= self._position and not self._has_lost_track:
                self._behind.remove(subscriber)
            else:
                # It stays behind, and is hungry again at once if its queue is empty.
                self._fall_behind(subscriber)

    def _events_after(self, cursor: Cursor, count: int) -> list[tuple[Cursor, bytes]]:
        try:
            return EventLog(self._view()).after(cursor, count)[:count]
        except CursorExpired as error:
            raise Gone(*error.messages) from None

    # -- both readers --

    def _deliver(
        self, root: StateView, cursor: Cursor, stored: bytes, is_served: Callable[[Subscriber], bool]
    ) -> Iterator[None]:
        """Queue one event for the subscribers that want it. `is_served` selects those of the calling reader."""
        yield from self._check_access()
        notice = self._notice(root, cursor, stored, is_served)
        if notice is not None:
            self._note_topic(stored[:TOPIC_BYTES], notice)
            for subscriber in self._index.find(notice.full_path, notice.event.type):
                if subscriber in self._stale:
                    self._check(subscriber)
                if subscriber in self._subscribers and is_served(subscriber) and subscriber.wants(notice):
                    self._push(subscriber, notice)
                yield
        yield

    def _note_topic(self, topic: bytes, notice: Notice) -> None:
        if topic not in self._is_wanted:
            is_wanted = self._index.has_members_in(notice.namespace.path + notice.event.directory, notice.event.type)
            self._is_wanted.put(topic, is_wanted, sys.getsizeof(topic))

    def _push(self, subscriber: Subscriber, notice: Notice) -> None:
        if len(subscriber.waiting) >= WAITING_MAX:
            log.warning("disconnected a subscriber that reads too slowly")
            self._end([subscriber], TooManyRequests(TOO_SLOW))
        else:
            subscriber.push(notice)
            self._metrics.events_sent.add()

    def _notice(
        self, root: StateView, cursor: Cursor, stored: bytes, is_served: Callable[[Subscriber], bool]
    ) -> Notice | None:
        """Decode an event; None if its namespace is deleted or sealed."""
        try:
            found = opened(root, stored)
        except Sealed:
            namespace = namespace_of(root, stored)
            if namespace is not None and all(map(root.area(AREA_UNSEALED).exists, namespace.seal_ids)):
                # The cluster has unsealed the namespace, but this node lacks its key. Subscribers must not miss the event.
                waiting = (each for each in self._subscribers if is_served(each) and each.cursor < cursor)
                self._end((each for each in waiting if each.follows(namespace)), Unavailable(LACKS_KEY))
            return None
        if found is None:
            return None
        view, event = found
        return Notice(cursor, view, event, self._source)

    def _check_access(self) -> Iterator[None]:
        now_ns = self._node.store.now_ns()
        if now_ns >= self._next_expiry_ns:
            expiries = {each: each.access.until_ns for each in self._subscribers}
            self._stale.update(each for each, until_ns in expiries.items() if until_ns <= now_ns)
            self._next_expiry_ns = min((each for each in expiries.values() if each > now_ns), default=NEVER_NS)
        while self._stale:
            self._check(self._stale.pop())
            yield

    def _check(self, subscriber: Subscriber) -> None:
        self._stale.discard(subscriber)
        wish = subscriber.wish
        try:
            access = self._checker.check(wish.plan, wish.request, wish.selection.types)
        except RequestError as error:
            self._end([subscriber], error)
            return
        self._dependents.remove(subscriber, subscriber.access.read)
        subscriber.access = access
        self._index_and_watch(subscriber)

    def _head(self) -> Cursor | None:
        """Return the end of the log. A live reader that has read all rows knows it without a lookup."""
        has_read_all = not self._unread and not self._has_lost_track
        if self._subscribers and has_read_all and self._position != _BEFORE_ALL:
            return self._position
        return EventLog(self._view()).head()

    def _view(self) -> StateView:
        """Return the committed state. Readers need no current time, so one view serves for all events."""
        if self._kept_view is None or self._kept_view.barrier is not self._node.store.barrier:
            view = self._node.reading()
            self._kept_view = view if self._subscribers else None
            return view
        return self._kept_view


async def _run(steps: Iterable[None]) -> None:
    """Take all steps. Connections and requests run in between, so a burst does not fill the queue of a quick subscriber."""
    until = perf_counter() + SECONDS_AT_ONCE
    count = 0
    for _ in steps:
        count += 1
        if count >= STEPS_AT_ONCE or perf_counter() >= until:
            await asyncio.sleep(0)
            until = perf_counter() + SECONDS_AT_ONCE
            count = 0
