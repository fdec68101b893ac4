"""An event as clients get it: CloudEvents JSON in Vault's layout, and frames of server-sent events.

A *cursor* is a position in the event log. It is also the id of an event, so a client can continue after the last one it got.

Source: Vault's page "Event notifications"; the HTML standard, "Server-sent events".
"""

from typing import Final

import msgspec

from conclave.core.events.emitting import Event
from conclave.core.events.log import Cursor
from conclave.core.routing.mounts import is_auth_path
from conclave.core.state.view import StateView
from conclave.formats.timestamps import rfc3339
from conclave.sdk.errors import Gone, NotFound, PermissionDenied, RequestError, TooManyRequests, kind_of
from conclave.system.lifecycle.info import cluster_info_of

RETRY: Final = b"retry: 1000\n"
"""Tells a browser to reconnect after a second."""
# The status that `end_frame` reports for each kind of error. Any other kind gives 503.
_STATUSES: Final = {PermissionDenied: 403, NotFound: 403, Gone: 410, TooManyRequests: 429}
_encode = msgspec.json.Encoder().encode


def source_of(view: StateView) -> str:
    """Return the source of events, which is the same on all nodes."""
    info = cluster_info_of(view)
    return f"vault://{info.name if info else ''}"


def to_json(cursor: Cursor, namespace_path: str, event: Event, source: str, ahead_ns: int = 0) -> bytes:
    """Return an event as one line of JSON, without a line end.

    The cursor has the cluster's time, but clients get that of the wall clock. `ahead_ns` is the first minus the second.
    """
    identity = str(cursor)
    data: dict[str, object] = {"event": {"id": identity, "metadata": dict(sorted(event.full_metadata().items()))}}
    if namespace_path:
        data["namespace"] = namespace_path
    data["event_type"] = event.type
    if event.mount_path:
        data["plugin_info"] = plugin_info(event)
    return _encode(
        {
            "id": identity,
            "source": source,
            "specversion": "1.0",
            "type": "*",
            "data": data,
            "datacontentype": "application/cloudevents",  # Vault's spelling
            "time": rfc3339(cursor.time_ns - ahead_ns),
            "cursor": identity,
        }
    )


def plugin_info(event: Event) -> dict[str, str]:
    """Describe the mount of an event."""
    info = {
        "mount_class": "auth" if is_auth_path(event.mount_path) else "secret",
        "mount_accessor": event.mount_accessor,
        "mount_path": event.mount_path,
        "plugin": event.mount_type,
    }
    return info | {"plugin": "kv", "version": "2"} if event.mount_type == "kv-v2" else info


def event_frame(cursor: Cursor, text: bytes) -> bytes:
    return b"id: %b\ndata: %b\n\n" % (str(cursor).encode(), text)


def checkpoint_frame(cursor: Cursor) -> bytes:
    """Return a frame without data, which only moves the cursor from which a client would continue.

    Some libraries pass such a frame on to the application. Its name, `checkpoint`, tells it from an event there.
    """
    return b"id: %b\nevent: checkpoint\n\n" % str(cursor).encode()


def end_frame(error: RequestError) -> bytes:
    """Return the frame that says why a stream ends."""
    fields = {"errors": error.messages, "status": _STATUSES.get(kind_of(error), 503)}
    return b"event: error\ndata: %b\n\n" % _encode(fields)
