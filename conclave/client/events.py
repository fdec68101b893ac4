"""Reads the events of a subscription as server-sent events, and reconnects with its cursor.

A stream consists of *frames*: blocks of lines such as `id: …` and `data: …`, each ended by an empty line. The last id is the
*cursor*. A new connection sends it, so that the server continues after that frame. There are three layers:

    FrameReader     bytes → frames
    EventReader     the frames of a connection → `Change`s; it keeps the cursor
    Subscription    connects, and connects again after a temporary failure

The last two yield None when a connection is established, so that a caller learns of that before any event arrives.

Source: the HTML standard, "Server-sent events".
"""

import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing
from http import HTTPStatus
from typing import Any, Final, NamedTuple

from conclave.client.api import Client, warnings_of
from conclave.client.connection import Exchange
from conclave.client.errors import NoResponse, Rejected, ServerError
from conclave.client.responses import json_object
from conclave.formats.backoff import backoff_seconds

SILENCE_SECONDS_MAX: Final = 30.0
"""A server sends a heartbeat every 10 seconds. After this time without one, the connection counts as lost."""
RETRY_SECONDS_MIN: Final = 0.1
RETRY_SECONDS_MAX: Final = 5.0
FRAME_BYTES_MAX: Final = 1 << 20
EVENTS_PATH: Final = "sys/events/subscribe/"
EVENT_STREAM: Final = "text/event-stream"


class Frame(NamedTuple):
    """One block of a stream; absent fields are empty."""

    id: str
    name: str
    data: str


class Change(NamedTuple):
    """An event.

    Attributes:
        name: its path, with `+` for the route within a mount. So `secret/data/a` and `secret/metadata/a` both have the
            name `secret/+/a`.
        text: its JSON in one line.
    """

    type: str
    name: str
    metadata: Mapping[str, str]
    text: str = ""


class FrameReader:
    """Splits the bytes of a stream into frames. Pure."""

    def __init__(self) -> None:
        self._rest = b""
        self._fields: dict[str, str] = {}

    def feed(self, piece: bytes) -> list[Frame]:
        """Return the frames that a piece completes.

        Raises:
            ServerError: a frame is too large.
        """
        *lines, self._rest = (self._rest + piece).split(b"\n")
        frames = []
        for line in lines:
            name, colon, value = line.removesuffix(b"\r").decode(errors="replace").partition(":")
            fields = self._fields
            value = value.removeprefix(" ")
            is_empty_line = not name and not colon  # A line that starts with a colon is a comment.
            if name == "data" and "data" in fields:
                fields["data"] += f"\n{value}"
            elif name in ("id", "event", "data"):
                fields[name] = value
            elif is_empty_line and fields:
                frames.append(Frame(fields.get("id", ""), fields.get("event", ""), fields.get("data", "")))
                self._fields = {}
        if len(self._rest) + len(self._fields.get("data", "")) > FRAME_BYTES_MAX:
            raise ServerError(f"the server has sent an event of more than {FRAME_BYTES_MAX} bytes")
        return frames


class EventReader:
    """Decodes the events of one connection after another. The next one must continue after `cursor`."""

    def __init__(self, cursor: str = "") -> None:
        self.cursor = cursor
        self.frame_count = 0  # of all connections, including frames without an event
        self._stream: Exchange | None = None

    def read(self, stream: Exchange, is_wanted: Callable[[], bool]) -> Iterator[Change | None]:
        """Yield None at the start, then each event.

        Another thread may have called `interrupt` before this reader knew the stream, which had no effect. So `is_wanted`
        is called once after the stream is known, and nothing is yielded if it returns false.

        Raises:
            NoResponse: the connection has ended.
            Rejected: the server has ended the subscription.
            ServerError: the stream has an unknown format.
        """
        self._stream = stream
        frames = FrameReader()
        with closing(stream):
            if not stream.response.getheader("Content-Type", "").startswith(EVENT_STREAM):
                raise ServerError("the server does not send events as server-sent events")
            if not is_wanted():
                return
            yield None
            for piece in stream.until_closed():
                for frame in frames.feed(piece):
                    if frame.name == "error":
                        raise _rejection(json_object(frame.data.encode()))
                    if frame.data:
                        yield _change(frame)
                    self.cursor = frame.id or self.cursor
                    self.frame_count += 1
        raise NoResponse("GET", stream.request.url, "the stream of events has ended")

    def interrupt(self) -> None:
        """End the current connection; from any thread."""
        if self._stream:
            self._stream.interrupt()


class Subscription:
    """The events of a subscription, each once and in order.

    Args:
        on_failure: called with each temporary failure.
        cursor: start after this event; empty: with the next one.
        query: `path`, `namespaces` and `filter`.

    Attributes:
        warnings: those of the server about the current connection.
    """

    def __init__(
        self,
        client: Client,
        event_type: str,
        on_failure: Callable[[ServerError], object],
        cursor: str = "",
        **query: Any,
    ) -> None:
        headers = (*client.settings.headers, ("Accept", EVENT_STREAM))
        self._client = client.replaced(headers=headers, timeout_seconds=SILENCE_SECONDS_MAX)
        self.warnings: list[str] = []
        self._path = EVENTS_PATH + event_type
        self._query = query
        self._on_failure = on_failure
        self._reader = EventReader(cursor)
        self._closed = threading.Event()

    def __iter__(self) -> Iterator[Change | None]:
        """Yield None for each connection, followed by its events, until `close`.

        Raises:
            ServerError: the first attempt has failed, or another one would fail again.
        """
        failures = 0
        while not self._closed.is_set():
            query = {name: value for name, value in (self._query | {"cursor": self._reader.cursor}).items() if value}
            frames_before = self._reader.frame_count
            try:
                stream = self._client.feed(self._path, query)
                self.warnings = warnings_of(stream)
                yield from self._reader.read(stream, lambda: not self._closed.is_set())
            except ServerError as error:
                if self._closed.is_set():
                    return
                has_ever_worked = self._reader.frame_count > 0
                if not has_ever_worked or not _is_temporary(error):
                    raise
                self._on_failure(error)
            has_received = self._reader.frame_count > frames_before
            failures = 1 if has_received else failures + 1  # A connection that has worked restarts the back-off.
            self._closed.wait(backoff_seconds(failures, RETRY_SECONDS_MIN, RETRY_SECONDS_MAX))

    def close(self) -> None:
        """End the iteration; any thread may call this."""
        self._closed.set()
        self._reader.interrupt()


def _is_temporary(error: ServerError) -> bool:
    if isinstance(error, Rejected):
        return error.status == HTTPStatus.TOO_MANY_REQUESTS or error.status >= HTTPStatus.INTERNAL_SERVER_ERROR
    return isinstance(error, NoResponse)


def _rejection(content: Mapping[str, Any]) -> Rejected:
    status = content.get("status")
    errors = content.get("errors")
    messages = [str(each) for each in errors] if isinstance(errors, list) else []
    status = status if isinstance(status, int) else HTTPStatus.SERVICE_UNAVAILABLE
    text = " ".join(" ".join(messages).split())
    return Rejected(f"the server has ended the subscription (code {status}): {text}", status=status, messages=messages)


def _change(frame: Frame) -> Change:
    try:
        data = json_object(frame.data.encode())["data"]
        event_type = data["event_type"]
        metadata = data["event"]["metadata"]
        name = metadata["path"]
        mount = (data.get("plugin_info") or {}).get("mount_path", "")
        # Version 1 of the key/value engine has no route such as `data/` between the mount and a secret's path.
        if name.startswith(mount) and not event_type.startswith("kv-v1/") and mount:
            _route, _, rest = name.removeprefix(mount).partition("/")
            name = f"{mount}+/{rest}"
        return Change(event_type, name, metadata, frame.data)
    except AttributeError, KeyError, TypeError:
        raise ServerError("the server has sent an event in an unknown format") from None
