"""The deliveries of one webhook, on the leader: one message at a time, repeated until the receiver accepts it.

The *log* here is the log of events (`core/events/log.py`), and a *cursor* is a position in it. A webhook *selects* events by
their types, their paths and its filter. Its *writers* are the tokens that have written its settings, and it gets only the
events that they may see (`permissions.py`). A sender keeps its cursor and its failures in `progress`, which
`deliveries.py` saves on request.

Rules it enforces:

* Only committed events are sent, in the order of the log. The cursor passes an event once it is delivered, or skipped
  by an operator.
* The settings, the policies and the allowed addresses are those at the time of the attempt.
* If events are missing after the cursor, the next message says so.
* Events that are not selected move the cursor in memory, and only rarely cause a write.

A *gap* is a range of events that the receiver will never get, for example because the log has dropped them during its outage.
The sender sends a notice of the gap, and goes on with the oldest event that is left. If the log overtakes the sender again
before it has caught up, the receiver is too slow, and the sender jumps to the end of the log.
"""

import asyncio
import contextlib
import logging
import random
import time
from collections import deque
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from msgspec import structs

from conclave.core.events.emitting import Event, opened
from conclave.core.events.log import Cursor, CursorExpired, EventLog
from conclave.core.local_node import LocalNode
from conclave.core.request.namespace_routing import check_open
from conclave.core.scope import Scope
from conclave.core.state.view import StateView
from conclave.formats.backoff import backoff_seconds
from conclave.formats.durations import NANOSECONDS
from conclave.formats.network.address_rules import AddressRules
from conclave.sdk.errors import RequestError, Sealed
from conclave.system.events.access import target_of
from conclave.system.events.selection import Selection
from conclave.system.events.webhooks.messages import Message, event_message, gap_message
from conclave.system.events.webhooks.permissions import acls_of
from conclave.system.events.webhooks.receiver import Receiver, Result
from conclave.system.events.webhooks.records import Gap, Progress, Registration, Webhook, WebhookStore
from conclave.system.events.webhooks.urls import Url

log = logging.getLogger(__name__)

FIRST_PAUSE_SECONDS: Final = 1.0
PAUSE_SECONDS_MAX: Final = 300
RETRY_AFTER_SECONDS_MAX: Final = 3600
SLEEP_SECONDS_MAX: Final = 30.0
"""A waiting sender looks this often whether it has a gap, or its namespace was deleted."""
BLOCKED_SECONDS: Final = 1.0
"""How often a sender looks whether its namespace is open again, or its writer enabled."""
EVENTS_AT_ONCE: Final = 64
UNSAVED_EVENTS_MAX: Final = 1000
UNSAVED_SECONDS_MAX: Final = 600
"""Events that are not selected cause a save only after `UNSAVED_EVENTS_MAX` of them, or once they span this time."""


class Found(NamedTuple):
    """An event at its place in the log."""

    cursor: Cursor
    event: Event


class Batch(NamedTuple):
    """The events after a cursor.

    Attributes:
        size: their number; 0 at the end of the log.
        events: by the id of their namespace.
        has_sealed: whether some are left out, because their namespace is sealed.
    """

    start: Cursor
    end: Cursor
    size: int
    events: dict[str, list[Found]]
    has_sealed: bool


def read_batch(root: StateView, start: Cursor) -> Batch:
    """Return the next events of all namespaces, or raise `CursorExpired`."""
    rows = EventLog(root).after(start, EVENTS_AT_ONCE)
    events: dict[str, list[Found]] = {}
    has_sealed = False
    end = start
    for cursor, stored in rows:
        end = cursor
        try:
            if found := opened(root, stored):
                view, event = found
                events.setdefault(view.namespace.id, []).append(Found(cursor, event))
        except Sealed:
            has_sealed = True
    return Batch(start, end, len(rows), events, has_sealed)


def pause_seconds(failures: int, retry_after_seconds: float, chance: float) -> float:
    """Return the pause after this many failures in a row; `chance` is a random number from 0 to 1."""
    doubled = backoff_seconds(failures, FIRST_PAUSE_SECONDS, PAUSE_SECONDS_MAX, jitter=chance)
    return max(doubled, min(retry_after_seconds, RETRY_AFTER_SECONDS_MAX))


class _Settings(NamedTuple):
    """One revision of a webhook."""

    revision: int
    webhook: Webhook
    url: Url
    selection: Selection
    namespace_path: str

    def selects(self, event: Event) -> bool:
        return self.selection.matches(event, own_namespace=self.namespace_path)


class Sender:
    """Delivers the events of one webhook.

    Args:
        rules: returns the allowed addresses.
        save_soon: asks for `progress` to be saved.

    Attributes:
        is_idle: whether it has reached the end of the log, and waits for `offer`.
        label: the webhook's namespace and name.
    """

    def __init__(
        self,
        node: LocalNode,
        webhook_id: str,
        registration: Registration,
        progress: Progress,
        rules: Callable[[], AddressRules],
        save_soon: Callable[[], None],
    ) -> None:
        self.registration = registration
        self.progress = progress
        self.is_idle = False
        self.label = registration.name
        self._node = node
        self._id = webhook_id
        self._rules = rules
        self._save_soon = save_soon
        self._settings: _Settings | None = None
        self._receiver: Receiver | None = None
        self._wake = asyncio.Event()
        self._ahead: deque[Found] = deque()  # the namespace's events after the cursor that are read already
        self._unsaved = 0  # the number of events that were passed since the last save
        self._saved_ns = progress.cursor.time_ns  # the cursor's time at the last save
        # Set from the notice that the log has overtaken this sender, until the sender reaches the end of the log.
        self._is_behind_gap = False

    def lag_seconds(self, now_ns: int) -> float:
        """Return the age of the oldest undelivered message; 0 while paused."""
        is_paused = self._settings is not None and self._settings.webhook.is_paused
        if is_paused or not self.progress.pending_ns:
            return 0
        return (now_ns - self.progress.pending_ns) / NANOSECONDS

    def wake(self) -> None:
        """Read the settings and the log again."""
        self.is_idle = False
        self._wake.set()

    def offer(self, batch: Batch) -> None:
        """Take the new events that `deliveries.py` has read once for all idle senders.

        If the webhook selects none of them, the cursor moves past them. Otherwise the sender wakes, and reads the log itself.
        """
        if not self.is_idle or batch.end <= self.progress.cursor:
            return
        assert self._settings is not None, "an idle sender has read its settings"
        namespace_events = batch.events.get(self.registration.namespace_id, ())
        selects = self._settings.selects
        # The batch does not show all events after the cursor if it omits sealed ones, or starts later than the cursor.
        may_lack_events = batch.has_sealed or batch.start > self.progress.cursor
        if may_lack_events or any(selects(event) for _, event in namespace_events):
            self.wake()
        else:
            self._pass(batch.end, batch.size)

    async def run(self, scope: Scope) -> None:
        """Deliver until this is cancelled, or the scope ends: a library may swallow the cancellation."""
        try:
            while scope.is_open:
                self.is_idle = False
                self._wake.clear()
                try:
                    seconds = await self._step()
                except Sealed:  # The webhook's secrets must not stay in memory while its namespace is sealed.
                    await self._forget_settings()
                    seconds = BLOCKED_SECONDS
                except RequestError:  # The namespace is locked or being deleted, or the writer is disabled.
                    seconds = BLOCKED_SECONDS
                except Exception as error:  # noqa: BLE001  (the edge of the loop; `failure` logs it)
                    self._node.failure(error)
                    seconds = SLEEP_SECONDS_MAX
                await self._sleep(seconds)
        finally:
            await self._forget_settings()

    async def _forget_settings(self) -> None:
        """Drop the secrets and the connection."""
        receiver, self._receiver = self._receiver, None
        self._settings = None
        self.is_idle = False
        if receiver is not None:
            await receiver.aclose()

    async def _sleep(self, seconds: float) -> None:
        if not seconds:
            await asyncio.sleep(0)
            return
        self._ahead.clear()  # Reading the log again shows whether it still has these events.
        longest_seconds = SLEEP_SECONDS_MAX * random.uniform(0.5, 1)  # random, so that the senders do not wake together
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(min(seconds, longest_seconds)):
                await self._wake.wait()

    async def _step(self) -> float:
        """Make one attempt, or read on; return the seconds to wait, or 0 if the next step can follow at once.

        The first case that applies decides: the log has dropped the cursor, a gap needs its notice, an event has been read,
        the log has more events, or the sender is idle. `_skip_gap`, `_send_gap` and `_send_event` return the same seconds.
        """
        view = self._node.reading().of(self.registration.namespace_id)
        if view is None:  # The namespace was deleted.
            self._save_soon()  # which removes the registration
            return SLEEP_SECONDS_MAX
        self.label = view.namespace.path + self.registration.name
        check_open(view)
        settings = self._settings_in(view)
        if settings is None:  # The webhook was deleted, and this sender is about to be cancelled.
            return SLEEP_SECONDS_MAX
        try:
            has_more = self._read_ahead(view)
        except CursorExpired:
            return self._skip_gap(view)
        if (gap := self.progress.gap) and gap.needs_notice:
            return await self._send_gap(view, settings, gap)
        if self._ahead:
            return await self._send_event(view, settings)
        if has_more:
            return 0
        self._note_settled()  # Clear the failures: new settings may no longer select the event that was failing.
        self.is_idle = True
        self._is_behind_gap = False
        return SLEEP_SECONDS_MAX

    def _settings_in(self, view: StateView) -> _Settings | None:
        store = WebhookStore(view)
        webhook = store.get(self.registration.name)
        if webhook is None or webhook.id != self._id:
            return None
        revision = store.registration(webhook).revision
        if self._settings is None or self._settings.revision != revision:
            selection = Selection(webhook.event_types, webhook.paths, expression=webhook.filter)
            self._settings = _Settings(revision, webhook, Url.parse(webhook.url), selection, view.namespace.path)
        return self._settings

    # -- the log --

    def _read_ahead(self, view: StateView) -> bool:
        """Read the next events, unless some are left; return False at the end of the log."""
        if self._ahead:
            return True
        batch = read_batch(view.root, self.progress.cursor)
        self._ahead.extend(batch.events.get(view.namespace.id, ()))
        if not self._ahead:
            self._pass(batch.end, batch.size)
        return batch.size > 0

    def _pass(self, cursor: Cursor, count: int) -> None:
        """Move the cursor over events that are not selected."""
        self.progress = structs.replace(self.progress, cursor=cursor)
        self._unsaved += count
        if self._unsaved >= UNSAVED_EVENTS_MAX or cursor.time_ns - self._saved_ns > UNSAVED_SECONDS_MAX * NANOSECONDS:
            self._save()

    def _skip_gap(self, view: StateView) -> float:
        """Continue with the oldest event; with the next new one if the log has overtaken this sender again."""
        cursor = EventLog(view).head() if self._is_behind_gap else EventLog(view).first()
        if cursor is None:  # just after a restore
            return BLOCKED_SECONDS
        gap = self.progress.gap
        if gap is None or not gap.needs_notice:  # Otherwise, the gap whose notice is still unsent grows instead.
            gap = self._new_gap(view, cursor)
        self._note(cursor=cursor, gap=structs.replace(gap, resumes_at=cursor, event_id=""))
        return 0

    def _new_gap(self, view: StateView, end: Cursor, event_id: str = "") -> Gap:
        self._node.pipeline.metrics.webhook_gaps.add()
        log.warning("a webhook has missed events", extra={"webhook": self.label})
        return Gap(self.progress.cursor, end, view.now_ns, event_id=event_id)

    # -- attempts --

    async def _send_gap(self, view: StateView, settings: _Settings, gap: Gap) -> float:
        message = gap_message(view, self.registration.name, gap)
        if message.id == settings.webhook.skipped_id:  # An operator has skipped this notice.
            self._note_settled(gap=structs.replace(gap, is_notice_skipped=True))
            return 0
        # `pending_ns` is the time of the oldest undelivered message, or 0. An event that was pending before the gap keeps its
        # time there, so the lag does not start again.
        self._note(pending_ns=self.progress.pending_ns or gap.found_ns)
        if seconds := self._seconds_to_wait(view, settings):
            return seconds
        if await self._attempt(view, settings, message):
            self._note(gap=structs.replace(gap, is_delivered=True))
            # A gap with an `event_id` is one event that an operator has skipped. Any other counts as being overtaken.
            if not gap.event_id:
                self._is_behind_gap = True
        # A failed attempt returns 0, too. It has set `retry_ns`, so the next step waits.
        return 0

    async def _send_event(self, view: StateView, settings: _Settings) -> float:
        """Try to deliver the next selected event of those that were read."""
        while self._ahead and not settings.selects(self._ahead[0].event):
            self._pass(self._ahead.popleft().cursor, 1)
        if not self._ahead:
            return 0
        cursor, event = self._ahead[0]
        # Each writer has an ACL, and so do the webhook's own policies, if any. The event is sent only if all permit it.
        acls = acls_of(settings.webhook, view)
        target = target_of(view, event)
        if not all(acl.may_subscribe(target, event.type) for acl in acls):
            self._pass(self._ahead.popleft().cursor, 1)
            return 0
        if str(cursor) == settings.webhook.skipped_id:  # An operator has skipped this event, which makes a gap of one.
            self._note_settled(cursor=self._ahead.popleft().cursor, gap=self._new_gap(view, cursor, str(cursor)))
            return 0
        self._note(pending_ns=cursor.time_ns)
        if seconds := self._seconds_to_wait(view, settings):
            return seconds
        if await self._attempt(view, settings, event_message(view, cursor, event)):
            self._note(cursor=self._ahead.popleft().cursor)
        return 0

    def _seconds_to_wait(self, view: StateView, settings: _Settings) -> float:
        # A receiver is *gone* if it has responded with 410, which asks for no more deliveries.
        if settings.webhook.is_paused or self.progress.is_gone(settings.revision):
            return SLEEP_SECONDS_MAX
        if self.progress.revision != settings.revision:  # New settings end the back-off.
            return 0
        return max(self.progress.retry_ns - view.now_ns, 0) / NANOSECONDS

    async def _attempt(self, view: StateView, settings: _Settings, message: Message) -> bool:
        """Send a message once, note the result, and return whether it was accepted."""
        webhook = settings.webhook
        receiver = self._receiver
        if receiver is None or (receiver.url, receiver.ca_cert) != (settings.url, webhook.ca_cert):
            if receiver is not None:
                await receiver.aclose()
            receiver = self._receiver = Receiver(settings.url, webhook.ca_cert)
        began = time.perf_counter()
        headers = message.headers(webhook.secrets_at(view.now_ns), view.wall_ns)
        result = await receiver.post(message.body, headers, self._rules(), webhook.timeout_seconds)
        metrics = self._node.pipeline.metrics
        metrics.webhook_duration.observe((time.perf_counter() - began) * 1e3)
        metrics.webhook_deliveries.add("failure" if result.error else "success")
        self._note_result(result, settings.revision, message.id)
        return not result.error

    def _note_result(self, result: Result, revision: int, message_id: str) -> None:
        now_ns = self._node.store.now_ns()
        failures = self.progress.failures
        self._note(revision=revision, attempt_ns=now_ns, status=result.status, error=result.error)
        if result.error:
            seconds = pause_seconds(failures + 1, result.retry_after_seconds, random.random())
            self._note(failures=failures + 1, retry_ns=now_ns + int(seconds * NANOSECONDS), failing_id=message_id)
            if not failures:
                log.warning("a webhook is failing", extra={"webhook": self.label, "reason": result.error})
        else:
            self._note_settled(success_ns=now_ns, delivered_id=message_id)
            if failures:
                log.info("a webhook works again", extra={"webhook": self.label, "failures": failures})

    def _note_settled(self, **changes: Any) -> None:
        """Note that the current message needs no further attempt."""
        self._note(pending_ns=0, failures=0, retry_ns=0, failing_id="", **changes)

    def _note(self, **changes: Any) -> None:
        """Change the progress, and have it saved."""
        progress = structs.replace(self.progress, **changes)
        if progress != self.progress:
            self.progress = progress
            self._save()

    def _save(self) -> None:
        self._unsaved = 0
        self._saved_ns = self.progress.cursor.time_ns
        self._save_soon()
