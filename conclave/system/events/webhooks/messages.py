"""What the receiver of a webhook gets: the JSON of an event, and the headers that sign it.

A message's id is the event's *cursor*, its position in the event log (`core/events/log.py`). Two *notices* have the form of
events, but are not in that log: one for a test delivery, and one for a *gap*, a range of events that the receiver will never
get (`records.Gap`). Their ids have a prefix. `name` is always that of the webhook.

Source: the Standard Webhooks specification 1.0, symmetric signatures.
"""

import base64
import hmac
from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from conclave.core.events.emitting import Event
from conclave.core.events.log import Cursor
from conclave.core.state.view import StateView
from conclave.formats.durations import NANOSECONDS
from conclave.formats.timestamps import rfc3339
from conclave.system.events.formats import source_of, to_json
from conclave.system.events.webhooks.records import Gap, Secret

GAP: Final = "webhook/gap"
TEST: Final = "webhook/test"


class Message(Struct, frozen=True):
    """One delivery. Its id is the same in each attempt."""

    id: str
    body: bytes

    def headers(self, secrets: Sequence[Secret], now_ns: int) -> dict[str, str]:
        """Return the headers of one attempt, with a signature for each secret: a replaced secret still signs for a while."""
        timestamp = str(now_ns // NANOSECONDS)
        signed = f"{self.id}.{timestamp}.".encode() + self.body
        signatures = (base64.b64encode(hmac.digest(secret.key, signed, "sha256")).decode() for secret in secrets)
        return {
            "Content-Type": "application/json",
            "webhook-id": self.id,
            "webhook-timestamp": timestamp,
            "webhook-signature": " ".join(f"v1,{signature}" for signature in signatures),
        }


def event_message(view: StateView, cursor: Cursor, event: Event, id_prefix: str = "") -> Message:
    """Return the message for an event in the namespace of `view`."""
    # A cursor has the cluster's time. Its difference to the wall clock at that moment gives the event's date.
    ahead_ns = view.ahead_at(cursor.time_ns)
    body = to_json(cursor, view.namespace.path, event, source_of(view.root), ahead_ns)
    return Message(f"{id_prefix}{cursor}", body)


def gap_message(view: StateView, name: str, gap: Gap) -> Message:
    """Return the notice of a gap. If the gap grows, its id changes, so that a receiver does not drop it as a repetition."""
    times = {
        "missing_from": rfc3339(view.to_wall(gap.after.time_ns)),
        "missing_until": rfc3339(view.to_wall(gap.resumes_at.time_ns)),
    }
    skipped = {"skipped_id": gap.event_id} if gap.event_id else {}
    return event_message(view, gap.resumes_at, _notice(GAP, name, times | skipped), id_prefix="gap-")


def trial_message(view: StateView, name: str) -> Message:
    """Return the message of a test delivery."""
    return event_message(view, Cursor(view.now_ns, place=0), _notice(TEST, name, {}), id_prefix="test-")


def _notice(event_type: str, name: str, metadata: dict[str, str]) -> Event:
    return Event(event_type, f"sys/events/webhooks/{name}", {"modified": "false", **metadata})
