"""Events, which tell subscribers and webhooks of changes, and how a write records them in the event log (`log.py`).

An event names what has changed, and never contains a value. It is added to the transaction of the atomic step that makes the
change, so both are committed in the same entry, or not at all.

Nothing is recorded while nobody wants events (`demand.py`). The switch is the record `RECORDING_KEY`. Each step reads it in
its own transaction, so the log has no gap between the step that starts recording and the one that stops it.
"""

from collections.abc import Mapping
from typing import Final

import msgspec
from msgspec import Struct

from conclave.core.routing.mounts import Mount
from conclave.core.routing.namespaces import Namespace
from conclave.core.state.view import StateView
from conclave.storage.state.event_rows import EVENT_TABLE, RECORDING_KEY, TOPIC_BYTES

START: Final = b""
"""Stored in place of an event when recording starts. It gives an empty log a row, which a reader's cursor can point to."""
_LOCATION: Final = b"event"
"""A namespace's cipher binds each value to a location. All events use this one."""
_KV_ROUTES: Final = {
    "kv-v2/delete": "delete/",
    "kv-v2/undelete": "undelete/",
    "kv-v2/destroy": "destroy/",
    "kv-v2/metadata-delete": "metadata/",
}
"""For these types, Vault's `metadata.path` has the route of the request in place of `data/`: "secret/destroy/app"."""


class Event(Struct, frozen=True, array_like=True, gc=False):
    """A change in a namespace. New fields go last, with defaults.

    Attributes:
        type: "kv-v2/data-write".
        path: the API path of what has changed, within the namespace: "secret/data/app". Policies and patterns apply to it.
        metadata: further names and numbers. Everybody who may see the path sees them.
        mount_path: of the engine or auth method that has changed; empty for the core's own changes.
    """

    type: str
    path: str
    metadata: Mapping[str, str] = {}
    mount_path: str = ""
    mount_type: str = ""
    mount_accessor: str = ""

    @property
    def directory(self) -> str:
        """The path up to its last slash."""
        return self.path[: self.path.rfind("/") + 1]

    def full_metadata(self) -> dict[str, str]:
        """Return the metadata for clients, with the fields of Vault's format that need not be stored."""
        operation = self.type.partition("/")[2]
        modified = "false" if operation.endswith("-fail") else "true"
        route = _KV_ROUTES.get(self.type) if self.mount_type == "kv-v2" else None
        request_path = self.path
        if route:
            secret_name = self.path.removeprefix(f"{self.mount_path}data/")
            request_path = self.mount_path + route + secret_name
        return {
            "path": request_path,
            "data_path": self.path,
            "operation": operation,
            "modified": modified,
            **self.metadata,
        }


_encode = msgspec.msgpack.Encoder().encode
_decode_stored = msgspec.msgpack.Decoder(tuple[str, bytes]).decode
_decode_event = msgspec.msgpack.Decoder(Event).decode


def emit(view: StateView, event_type: str, path: str, /, **metadata: str | int) -> None:
    """Record an event of the core in the namespace of `view`, which must be unsealed."""
    if is_recording(view):
        view.transaction.add_event(stored_form(view, event_type, path, metadata))


def emit_mount(view: StateView, event_type: str, mount: Mount) -> None:
    """Record a change of a secrets engine or auth method, at the path that describes it."""
    table = "auth" if mount.is_auth else "mounts"
    emit(view, event_type, f"sys/{table}/{mount.table_path.rstrip('/')}", type=mount.type)


def emit_namespace(view: StateView, event_type: str, namespace: Namespace) -> None:
    """Record a change of a namespace in its parent, unless that is sealed."""
    if is_recording(view):
        parent = view.above(namespace.ancestors[-1])
        if not parent.is_sealed:
            emit(parent, event_type, f"sys/namespaces/{namespace.name}")


def stored_form(
    view: StateView, event_type: str, path: str, metadata: Mapping[str, str | int], mount: Mount | None = None
) -> bytes:
    """Return an event for `Transaction.add_event`. If a mount is given, `path` is relative to that mount.

    It starts with its *topic*, a keyed hash of its namespace, directory and type. A node can then skip the events that no
    subscriber wants without decoding them. The namespace's id and the event follow. If the namespace has a key of its own,
    that key encrypts the event.
    """
    texts = {name: str(value) for name, value in metadata.items()}
    if mount is None:
        event = Event(event_type, path, texts)
    else:
        event = Event(event_type, mount.path + path, texts, mount.path, mount.engine_key, mount.accessor)
    encoded = _encode(event)
    cipher = view.cipher
    namespace_id = view.namespace.id
    keyed_hash = view.barrier.child_key(EVENT_TABLE, _encode((namespace_id, event.directory, event_type)))
    topic = keyed_hash[-TOPIC_BYTES:]
    if cipher is not None:
        encoded = cipher.encrypt(_LOCATION, encoded)
    return topic + _encode((namespace_id, encoded))


def opened(root: StateView, stored: bytes) -> tuple[StateView, Event] | None:
    """Decode a `stored_form`. Return a view of the event's namespace, and the event; None if the namespace was deleted.

    Raises:
        Sealed: this node lacks the key of the namespace.
    """
    namespace_id, encoded = _decode_stored(stored[TOPIC_BYTES:])
    view = root.of(namespace_id)
    if view is None:
        return None
    cipher = view.cipher
    return view, _decode_event(encoded if cipher is None else cipher.decrypt(_LOCATION, encoded))


def namespace_of(root: StateView, stored: bytes) -> Namespace | None:
    """Return the namespace of a stored event, without needing its key; None if it has been deleted."""
    namespace_id, _ = _decode_stored(stored[TOPIC_BYTES:])
    return root.namespaces.get(namespace_id)


def is_recording(view: StateView) -> bool:
    return view.transaction.get(RECORDING_KEY) is not None
