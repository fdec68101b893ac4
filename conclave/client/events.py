"""Reads the events of a subscription as server-sent events, and reconnects with its cursor.

Source: the HTML standard, "Server-sent events".
"""

import random
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from http import HTTPStatus
from typing import Any, Final, NamedTuple

from conclave.client.api import Client, Feed
from conclave.client.errors import NoResponse, Rejected, ServerError
from conclave.client.responses import json_object

SILENCE_SECONDS_MAX: Final = 30.0
"""A server sends a heartbeat every 10 seconds. After this time without one, the connection counts as lost."""
RETRY_SECONDS_MIN: Final = 0.1
RETRY_SECONDS_MAX: Final = 5.0
FRAME_BYTES_MAX: Final = 1 << 20
EVENT_STREAM: Final = "text/event-stream"


class CursorTooOld(Rejected):
    """The server no longer has all events after the cursor."""


class Frame(NamedTuple):
    """One block of a stream; absent fields are empty."""

    id: str
    name: str
    data: str


class Connected(NamedTuple):
    """The subscription is in effect: all events after this cursor follow."""

    cursor: str


class Change(NamedTuple):
    """An event; `text` is its JSON in one line."""

    cursor: str
    type: str
    path: str
    namespace: str
    metadata: Mapping[str, str]
    text: str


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
            fields, value = self._fields, value.removeprefix(" ")
            if name in ("id", "event", "data"):
                fields[name] = f"{fields[name]}\n{value}" if name == "data" and name in fields else value
            elif fields and not name and not colon:
                frames.append(Frame(fields.get("id", ""), fields.get("event", ""), fields.get("data", "")))
                self._fields = {}
        if len(self._rest) + len(self._fields.get("data", "")) > FRAME_BYTES_MAX:
            raise ServerError(f"the server has sent an event of more than {FRAME_BYTES_MAX} bytes")
        return frames


class Subscription:
    """The events of a subscription, each once and in order. Iterating blocks until `close`.

    Args:
        client: or a function that returns the one for the next attempt.
        paths, namespaces, expression: the query's `path`, `namespaces` and `filter`.
        cursor: start after this event; empty: with the next one.
        reconnects: whether to try again after a temporary failure, once it has been connected.
        on_failure: called with each such failure.

    Attributes:
        cursor: of the last event or checkpoint.
    """

    def __init__(
        self,
        client: Client | Callable[[], Client],
        event_type: str = "*",
        *,
        paths: Sequence[str] = (),
        namespaces: Sequence[str] = (),
        expression: str = "",
        cursor: str = "",
        reconnects: bool = True,
        on_failure: Callable[[ServerError], object] = lambda _: None,
    ) -> None:
        self.cursor = cursor
        self._client = client
        self._path = f"sys/events/subscribe/{event_type}"
        self._query = {"path": list(paths), "namespaces": list(namespaces), "filter": expression}
        self._reconnects = reconnects
        self._on_failure = on_failure
        self._closed = threading.Event()
        self._feed: Feed | None = None

    def __iter__(self) -> Iterator[Connected | Change]:
        """Yield `Connected` for each connection, followed by its events.

        Raises:
            CursorTooOld: see there.
            ServerError: the first attempt has failed, or another one would fail again.
        """
        was_connected, pause_seconds = False, RETRY_SECONDS_MIN
        while not self._closed.is_set():
            try:
                for item in self._read():
                    was_connected, pause_seconds = True, RETRY_SECONDS_MIN
                    yield item
            except ServerError as error:
                if self._closed.is_set():
                    return
                if isinstance(error, Rejected) and error.status == HTTPStatus.GONE:
                    raise CursorTooOld(str(error), status=error.status, messages=error.messages) from None
                if not (self._reconnects and was_connected and _is_temporary(error)):
                    raise
                self._on_failure(error)
            self._closed.wait(pause_seconds * random.uniform(0.5, 1))
            pause_seconds = min(2 * pause_seconds, RETRY_SECONDS_MAX)

    def close(self) -> None:
        """End the iteration; any thread may call this."""
        self._closed.set()
        if (feed := self._feed) is not None:
            feed.close()

    def _read(self) -> Iterator[Connected | Change]:
        """Yield the items of one connection. Unless `close` ends it, it ends with an error."""
        feed = self._feed = self._connect()
        try:
            if not feed.content_type.startswith(EVENT_STREAM):
                raise ServerError("the server does not send events as server-sent events")
            reader, is_connected = FrameReader(), False
            for piece in () if self._closed.is_set() else feed:
                for frame in reader.feed(piece):
                    if frame.name == "error":
                        raise _rejection(json_object(frame.data.encode()))
                    self.cursor = frame.id or self.cursor
                    if frame.data:
                        yield _change(frame)
                    elif not is_connected:
                        yield Connected(self.cursor)
                    is_connected = True
        finally:
            self._feed = None
            feed.release()
        raise NoResponse("GET", feed.url, "the stream of events has ended")

    def _connect(self) -> Feed:
        client = self._client if isinstance(self._client, Client) else self._client()
        headers = (*client.settings.headers, ("Accept", EVENT_STREAM))
        query = {name: value for name, value in (self._query | {"cursor": self.cursor}).items() if value}
        return client.replaced(headers=headers, timeout_seconds=SILENCE_SECONDS_MAX).feed(self._path, query)


def _is_temporary(error: ServerError) -> bool:
    if isinstance(error, Rejected):
        return error.status == HTTPStatus.TOO_MANY_REQUESTS or error.status >= HTTPStatus.INTERNAL_SERVER_ERROR
    return isinstance(error, NoResponse)


def _rejection(content: Mapping[str, Any]) -> Rejected:
    status, errors = content.get("status"), content.get("errors")
    messages = [str(each) for each in errors] if isinstance(errors, list) else []
    status = status if isinstance(status, int) else HTTPStatus.SERVICE_UNAVAILABLE
    text = " ".join(" ".join(messages).split())
    return Rejected(f"the server has ended the subscription (code {status}): {text}", status=status, messages=messages)


def _change(frame: Frame) -> Change:
    try:
        data = json_object(frame.data.encode())["data"]
        metadata = data["event"]["metadata"]
        path = metadata.get("data_path") or metadata["path"]
        return Change(frame.id, data["event_type"], path, data.get("namespace", ""), metadata, frame.data)
    except (AttributeError, KeyError, TypeError):
        raise ServerError("the server has sent an event in an unknown format") from None
