"""Sends the records of a snapshot of Vault or OpenBao to `sys/import`, as one stream, and finds out the outcome.

The server changes nothing before the stream's last frame. So a failure before that frame has no effect, and after it only the
server knows the outcome: it is asked, and the stream is never sent again blindly.
"""

import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from http import HTTPStatus
from typing import Any, Final, TextIO

import msgspec
from msgspec import Struct

from conclave.client.api import Client
from conclave.client.errors import NoResponse, Rejected, ServerError
from conclave.formats import import_stream
from conclave.migration.archive import Archive
from conclave.migration.progress import Progress
from conclave.migration.snapshot import Snapshot

PATH: Final = "sys/import"
PROGRESS_FRAMES: Final = 64
POLL_SECONDS: Final = 0.5
POLL_TIMEOUT_SECONDS: Final = 5.0
OUTAGE_SECONDS_MAX: Final = 20.0
"""How long the server may be unavailable before the command gives up: several elections."""
UNKNOWN_OUTCOME: Final = "The import may still complete; run the same command again to find out."
UNCHANGED: Final = "Nothing has changed."

_SENDING: Final = "Sending the records"
_PHASES: Final = {"receiving": "Receiving the records", "translating": "Translating", "committing": "Committing"}


class Imported(Struct, frozen=True):
    """The import that a cluster has completed. `cluster_id` and `index` identify the snapshot that it came from."""

    cluster_id: str
    index: int
    time: str
    report: dict[str, Any]

    def is_of(self, header: import_stream.Header) -> bool:
        return (self.cluster_id, self.index) == (header.cluster_id, header.index)


class Status(Struct, frozen=True):
    """The response to a read of `sys/import`."""

    phase: str  # empty if no import is running
    done: int = 0
    total: int = 0
    imported: Imported | None = None


class Transfer:
    """One import or dry run. Its methods raise `ServerError`.

    Attributes:
        may_have_changed: whether the server may have got the whole stream of an import.
    """

    def __init__(self, client: Client, stderr: TextIO, *, is_dry: bool) -> None:
        self._client = client.replaced(wrap_ttl="", retries_max=0)
        self._polling_client = self._client.replaced(timeout_seconds=POLL_TIMEOUT_SECONDS)
        self._stderr = stderr
        self._is_dry = is_dry
        self.may_have_changed = False

    def check_server(self) -> Status:
        """Check the server and the token, and wait for the end of a running import."""
        try:
            status = _status(self._client)
        except Rejected as error:
            if error.status == HTTPStatus.FORBIDDEN:
                raise ServerError("permission denied: an import needs a root token of the new cluster") from error
            if error.status in (HTTPStatus.NOT_FOUND, HTTPStatus.METHOD_NOT_ALLOWED):
                raise ServerError("this server cannot import; set -address to the new Conclave cluster") from error
            raise
        if not status.phase:
            return status
        self._stderr.write("An import is already running; waiting for its outcome.\n")
        return self._settled()

    def send(self, snapshot: Snapshot, archive: Archive) -> dict[str, Any]:
        """Send the records, wait while the server works, and return its report.

        Raises:
            Unreadable: the snapshot has a fault that shows only now, when its records are read; nothing has changed.
        """
        try:
            with closing(Progress(self._stderr)) as progress, self._watcher(progress) as is_sent:
                frames = self._frames(snapshot, archive, progress, is_sent)
                reply = self._client.stream(PATH, frames, {"dry_run": "true"} if self._is_dry else None)
        except (NoResponse, Rejected) as error:
            if _is_refusal(error):
                raise
            return self._after_failure(error, snapshot.header)
        report: dict[str, Any] = reply.json()["data"]
        return report

    def _frames(
        self, snapshot: Snapshot, archive: Archive, progress: Progress, is_sent: threading.Event
    ) -> Iterator[bytes]:
        for number, frame in enumerate(import_stream.encode(snapshot.header, snapshot.records())):
            if frame == import_stream.END:
                self.may_have_changed = not self._is_dry
                is_sent.set()
            elif number % PROGRESS_FRAMES == 0:
                # The file is read twice. Frame 0, the header, comes before the second pass has reset the position.
                progress.show(_SENDING, archive.position_bytes if number else 0, archive.size_bytes)
            yield frame

    @contextmanager
    def _watcher(self, progress: Progress) -> Iterator[threading.Event]:
        """Show the server's progress from a thread, once the yielded event is set."""
        is_sent = threading.Event()
        is_over = threading.Event()
        showing = threading.Lock()

        def watch() -> None:
            while not is_over.wait(POLL_SECONDS):
                if is_sent.is_set():
                    with suppress(ServerError):  # the upload's own response decides
                        status = _status(self._polling_client)
                        with showing:
                            if not is_over.is_set():
                                _show(progress, status)

        threading.Thread(target=watch, daemon=True).start()
        try:
            yield is_sent
        finally:
            with showing:  # the thread may wait for a response; it shows nothing after this
                is_over.set()

    def _after_failure(self, error: ServerError, header: import_stream.Header) -> dict[str, Any]:
        """Return the report if the import has completed in spite of a lost connection or a lost leader."""
        if self.may_have_changed:
            try:
                imported = self._settled().imported
            except ServerError:
                raise ServerError(f"{error}\n\n{UNKNOWN_OUTCOME}") from error
            if imported is not None and imported.is_of(header):
                return imported.report
        raise ServerError(f"{error}\n\n{UNCHANGED} Run the same command again.") from error

    def _settled(self) -> Status:
        """Return the status once no import is running."""
        last_response_at = time.monotonic()
        with closing(Progress(self._stderr)) as progress:
            while True:
                try:
                    status = _status(self._polling_client)
                except (NoResponse, Rejected) as error:
                    if _is_refusal(error) or time.monotonic() - last_response_at > OUTAGE_SECONDS_MAX:
                        raise
                else:
                    if not status.phase:
                        return status
                    last_response_at = time.monotonic()
                    _show(progress, status)
                time.sleep(POLL_SECONDS)


def _is_refusal(error: ServerError) -> bool:
    # A status below 500 is the server's final decision. After any other error, the outcome is open.
    return isinstance(error, Rejected) and error.status < HTTPStatus.INTERNAL_SERVER_ERROR


def _status(client: Client) -> Status:
    try:
        return msgspec.convert(client.fetch("GET", PATH).get("data"), Status)
    except msgspec.ValidationError:
        raise ServerError(
            f"the response of {PATH} has an unknown form; use the server's version of this command"
        ) from None


def _show(progress: Progress, status: Status) -> None:
    if status.phase:
        progress.show(_PHASES.get(status.phase, "Importing"), status.done, status.total)
