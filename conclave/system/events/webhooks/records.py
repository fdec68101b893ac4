"""The stored records of webhooks. New fields go last, with defaults.

A webhook sends the event log to a URL, its *receiver*. A *cursor* is a position in that log. A webhook has three records:

* Its `Webhook` lies in the storage of its namespace's `sys/`, so it is sealed and deleted with that namespace.
* Its `Registration` lies in the root namespace, where the leader finds all webhooks. The leader watches these records, so
  each change of a webhook also writes its registration.
* Its `Progress` lies in another directory of the root namespace. Only the leader's senders (`sender.py`) change it, so nobody
  watches that directory, and saving the progress wakes nobody.
"""

from typing import Final

from msgspec import Struct, structs

from conclave.core.events.demand import hold_events, release_holds
from conclave.core.events.log import Cursor
from conclave.core.routing.mounts import SYSTEM_PATH, MountTable
from conclave.core.state.view import AREA_MOUNTS, StateView
from conclave.core.tokens.store import Holding
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.records import Records

WEBHOOKS_MAX: Final = 256
"""In a cluster: each has a task and a connection on the leader."""
WEBHOOKS_EACH_MAX: Final = 32
"""In one namespace, so that it cannot take all."""
TIMEOUT_SECONDS: Final = 30
"""The default for an attempt. Standard Webhooks recommends 15 to 30 seconds."""
AREA_REGISTRATIONS: Final = "webhooks"
AREA_PROGRESS: Final = "webhook-progress"
DIRECTORY: Final = "webhooks/"


class Secret(Struct, frozen=True, array_like=True):
    """A key that signs a webhook's messages. `expires_ns` is 0 for the current key; a replaced key signs until that time."""

    key: bytes
    expires_ns: int = 0

    def __repr__(self) -> str:
        return f"Secret(expires_ns={self.expires_ns})"


class Writer(Struct, frozen=True, array_like=True):
    """The permissions of a token that has written a webhook's settings, without anything that could be used to log in.

    A webhook gets only the events that all its writers may see (`permissions.py`).
    """

    namespace_id: str
    policies: list[str]
    entity_id: str
    display_name: str
    holding: Holding | None = None  # how the token's grants differ from those of its entity


class Webhook(Struct, frozen=True, array_like=True):
    """The settings of a webhook.

    Attributes:
        id: never used again, unlike its name.
        secrets: the current one first.
        writers: the one that has set the URL or has replaced the writers, and all later ones.
        policies: those that an event must satisfy in addition to the writers'.
        skipped_id: of the last message that an operator has skipped.
    """

    id: str
    secrets: list[Secret]
    writers: list[Writer]
    url: str = ""
    event_types: list[str] = []
    paths: list[str] = []
    filter: str = ""
    policies: list[str] = []
    ca_cert: str = ""
    is_paused: bool = False
    timeout_seconds: int = TIMEOUT_SECONDS
    skipped_id: str = ""

    def __repr__(self) -> str:
        """Leave out the URL, which may contain a password."""
        return f"Webhook({self.id!r})"

    def secrets_at(self, now_ns: int) -> list[Secret]:
        """Return the secrets that sign at a time."""
        return [secret for secret in self.secrets if not 0 < secret.expires_ns <= now_ns]


class Registration(Struct, frozen=True, array_like=True):
    """Where a webhook is, and how often it was changed."""

    namespace_id: str
    name: str
    revision: int = 0


class Gap(Struct, frozen=True, array_like=True):
    """Events between two cursors that are no longer in the log, that a restore has undone, or that were skipped.

    The receiver never gets these events. It gets a *notice* instead, a message that describes the gap.

    Attributes:
        is_delivered: whether the receiver has accepted the notice.
        is_notice_skipped: whether an operator has skipped the notice.
    """

    after: Cursor
    resumes_at: Cursor
    found_ns: int
    is_delivered: bool = False
    event_id: str = ""  # if the gap is one skipped event
    is_notice_skipped: bool = False

    @property
    def needs_notice(self) -> bool:
        return not (self.is_delivered or self.is_notice_skipped)


class Progress(Struct, frozen=True, array_like=True):
    """How far the deliveries of a webhook are. Times are 0 if there is none.

    Attributes:
        cursor: all events up to it were delivered, or not selected.
        revision: of the settings with which the last attempt was made. Other settings end the back-off.
        pending_ns: the time of the oldest undelivered message.
        failures: the failed attempts since the last success.
        status: the HTTP status of the last attempt; 0 if there was no response.
        gap: the latest one.
        failing_id: of the message that is being repeated.
    """

    cursor: Cursor
    revision: int = 0
    pending_ns: int = 0
    failures: int = 0
    retry_ns: int = 0
    attempt_ns: int = 0
    status: int = 0
    error: str = ""
    success_ns: int = 0
    delivered_id: str = ""
    gap: Gap | None = None
    failing_id: str = ""

    def is_gone(self, revision: int) -> bool:
        """Tell whether the receiver has asked for no more deliveries, and the webhook was not changed since."""
        return self.status == 410 and self.revision == revision  # 410 is HTTP's "Gone".


class WebhookStore:
    """The webhooks of a namespace, within one transaction."""

    def __init__(self, view: StateView) -> None:
        self._view = view
        self._registrations = view.root.area(AREA_REGISTRATIONS)

    def get(self, name: str) -> Webhook | None:
        return self._storage.get(DIRECTORY + name, Webhook)

    def create(self, name: str, webhook: Webhook, cursor: Cursor) -> None:
        """Store a new webhook, which gets the events after a cursor.

        Raises:
            InvalidRequest: there are too many.
        """
        if self._storage.directory.count(DIRECTORY, limit=WEBHOOKS_EACH_MAX) == WEBHOOKS_EACH_MAX:
            raise InvalidRequest(f"a namespace has at most {WEBHOOKS_EACH_MAX} webhooks")
        if self._registrations.directory.count(limit=WEBHOOKS_MAX) == WEBHOOKS_MAX:
            raise InvalidRequest(f"a cluster has at most {WEBHOOKS_MAX} webhooks")
        self._storage.put(DIRECTORY + name, webhook)
        self._registrations.put(webhook.id, Registration(self._view.namespace.id, name))
        save_progress(self._view, webhook.id, Progress(cursor))

    def update(self, name: str, webhook: Webhook) -> None:
        """Replace an existing webhook."""
        registration = self.registration(webhook)
        self._storage.put(DIRECTORY + name, webhook)
        self._registrations.put(webhook.id, structs.replace(registration, revision=registration.revision + 1))

    def delete(self, name: str) -> None:
        if webhook := self.get(name):
            self._storage.delete(DIRECTORY + name)
            unregister(self._view, webhook.id)

    def registration(self, webhook: Webhook) -> Registration:
        found = registration_of(self._view, webhook.id)
        assert found is not None, "a webhook is registered while its namespace exists"
        return found

    @property
    def _storage(self) -> Records:
        system = MountTable(self._view.area(AREA_MOUNTS)).at(SYSTEM_PATH)
        assert system is not None, "sys/ is mounted in an open namespace"
        return self._view.mount_storage(system.uuid)


def registration_of(view: StateView, webhook_id: str) -> Registration | None:
    return view.root.area(AREA_REGISTRATIONS).get(webhook_id, Registration)


def progress_of(view: StateView, webhook_id: str) -> Progress:
    """Return the saved progress of a registered webhook."""
    found = view.root.area(AREA_PROGRESS).get(webhook_id, Progress)
    assert found is not None, "a registration has a progress"
    return found


def save_progress(view: StateView, webhook_id: str, progress: Progress) -> None:
    """Store a webhook's progress. Forget the webhook if its namespace is gone.

    The webhook's *hold* asks the event log to keep the events after a cursor. This moves it, so earlier ones may be dropped.
    """
    registration = registration_of(view, webhook_id)
    namespace_view = None if registration is None else view.of(registration.namespace_id)
    if namespace_view is None:
        unregister(view, webhook_id)
    else:
        view.root.area(AREA_PROGRESS).put(webhook_id, progress)
        hold_events(namespace_view, webhook_id, progress.cursor)


def unregister(view: StateView, webhook_id: str) -> None:
    """Remove the records of a webhook that lie outside its namespace."""
    if registration := registration_of(view, webhook_id):
        view.root.area(AREA_REGISTRATIONS).delete(webhook_id)
        view.root.area(AREA_PROGRESS).delete(webhook_id)
        release_holds(view, {(registration.namespace_id, webhook_id)})
