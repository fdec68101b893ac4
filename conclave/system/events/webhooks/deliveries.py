"""The senders of one leader. They exist while the cluster has webhooks, and end with leadership or a restore.

A *sender* delivers the events of one webhook to its URL, the *receiver* (`sender.py`). Each sender has a task and a
connection of its own, so no receiver delays another. Three loops serve all senders:

* One follows the *registrations*, the records that list all webhooks (`records.py`), and starts, updates and stops senders.
* One reads the log of events for the *idle* senders: those that have reached its end.
* One saves the senders' *progress* in batches. That includes each sender's *cursor*, its position in the log of events. A new
  leader starts at the saved cursors, so it repeats the deliveries that were not saved.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import islice
from typing import Any, Final, NamedTuple

from conclave.cluster.errors import ClusterError
from conclave.core.events.log import CursorExpired
from conclave.core.local_node import LocalNode
from conclave.core.scope import Scope
from conclave.core.state.view import StateView
from conclave.formats.network.address_rules import AddressRules
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.errors import Unavailable
from conclave.storage.state.event_rows import EVENT_TABLE
from conclave.system.events.webhooks.records import AREA_REGISTRATIONS, progress_of, registration_of, save_progress
from conclave.system.events.webhooks.sender import EVENTS_AT_ONCE, Sender, read_batch

SAVE_SECONDS: Final = 1.0
"""How long changes of the progress are collected."""
SAVED_AT_ONCE: Final = 16
FOLLOW_SECONDS: Final = 0.05
"""The pause after reading the log, so that the writes of a busy cluster share one reading."""
RETRY_SECONDS: Final = 1.0
SENDERS_AT_ONCE: Final = 4
"""The number of senders that are woken in one iteration of the event loop."""


class _Running(NamedTuple):
    sender: Sender
    task: asyncio.Task[Any]


class Deliveries:
    """Starts to deliver the events of all webhooks.

    Args:
        scope: ends all deliveries. Unsaved progress is dropped then.
        rules: returns the allowed addresses.
    """

    def __init__(self, node: LocalNode, scope: Scope, rules: Callable[[], AddressRules]) -> None:
        self.scope = scope
        self._node = node
        self._rules = rules
        self._senders: dict[str, _Running] = {}  # by the webhook's id
        self._unsaved: dict[str, None] = {}  # ids, in the order of their changes
        # Each of these wakes one of the three loops.
        self._has_changes = asyncio.Event()  # of the registrations
        self._has_rows = asyncio.Event()  # new ones in the log of events
        self._has_unsaved = asyncio.Event()
        scope.defer(self._senders.clear)
        scope.defer(node.store.overlay.subscribe(EVENT_TABLE, lambda _index, _key: self._has_rows.set()))
        scope.spawn(self._repeat(self._has_changes, self._follow_registrations))
        scope.spawn(self._repeat(self._has_rows, self._follow_log))
        scope.spawn(self._repeat(self._has_unsaved, self._save))
        node.pipeline.metrics.webhook_lag.follow(self._lags)
        node.pipeline.metrics.webhook_failures.follow(self._failures)

    def registrations_changed(self) -> None:
        self._has_changes.set()

    async def _repeat(self, is_due: asyncio.Event, work: Callable[[], Awaitable[None]]) -> None:
        """Run `work` whenever `is_due` is set, and again after a failure."""
        while self.scope.is_open:
            await is_due.wait()
            is_due.clear()
            try:
                await work()
            except Exception as error:  # noqa: BLE001  (the edge of the loop; `failure` logs it)
                self._node.failure(error)
                await asyncio.sleep(RETRY_SECONDS)
                is_due.set()

    async def _follow_registrations(self) -> None:
        # The ids of the running senders are included, so that those of deleted webhooks are stopped.
        ids = self._senders.keys() | self._node.reading().area(AREA_REGISTRATIONS).list()
        async for webhook_id in cooperatively(ids, SENDERS_AT_ONCE):
            self._follow_registration(webhook_id)

    def _follow_registration(self, webhook_id: str) -> None:
        root = self._node.reading()
        registration = registration_of(root, webhook_id)
        running = self._senders.get(webhook_id)
        if registration is None:
            if running is not None:
                del self._senders[webhook_id]
                running.task.cancel()
        elif running is None:
            progress = progress_of(root, webhook_id)
            save_soon = partial(self._save_soon, webhook_id)
            sender = Sender(self._node, webhook_id, registration, progress, self._rules, save_soon)
            self._senders[webhook_id] = _Running(sender, self.scope.spawn(sender.run(self.scope)))
        elif running.sender.registration != registration:
            running.sender.registration = registration
            running.sender.wake()

    async def _follow_log(self) -> None:
        """Read the log once for all idle senders, from the oldest of their cursors."""
        while idle := [sender for sender, _ in self._senders.values() if sender.is_idle]:
            try:
                batch = read_batch(self._node.reading(), min(sender.progress.cursor for sender in idle))
            except CursorExpired:
                # The log has dropped events after the oldest cursor. Each sender finds out itself whether it has missed any.
                for sender in idle:
                    sender.wake()
                break
            async for sender in cooperatively(idle, SENDERS_AT_ONCE):
                sender.offer(batch)
            if batch.size < EVENTS_AT_ONCE:  # This is the end of the log.
                break
            await asyncio.sleep(0)
        await asyncio.sleep(FOLLOW_SECONDS)

    def _save_soon(self, webhook_id: str) -> None:
        self._unsaved[webhook_id] = None
        self._has_unsaved.set()

    async def _save(self) -> None:
        await asyncio.sleep(SAVE_SECONDS)
        ids = iter(self._unsaved)
        self._unsaved = {}  # Ids that change or fail from now on wait for the next call.
        while piece := list(islice(ids, SAVED_AT_ONCE)):
            is_saved = False
            with contextlib.suppress(ClusterError, Unavailable):  # no majority, too much in flight, or a restore
                is_saved = await self._node.commit(self.scope, partial(self._store, piece))
            if not is_saved:
                for webhook_id in piece:
                    self._save_soon(webhook_id)

    def _store(self, ids: list[str], view: StateView) -> None:
        for webhook_id in self._senders.keys() & ids:
            save_progress(view, webhook_id, self._senders[webhook_id].sender.progress)

    def _lags(self) -> dict[str, float]:
        now_ns = self._node.store.now_ns()
        return {sender.label: sender.lag_seconds(now_ns) for sender, _ in self._senders.values()}

    def _failures(self) -> dict[str, float]:
        return {sender.label: sender.progress.failures for sender, _ in self._senders.values()}
