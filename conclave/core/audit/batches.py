"""Records the reads of one iteration of the event loop together. Their responses wait for that.

A read has no effect, so both its records can follow its handler. A batch takes one lock and one system call, and formatting
is faster while its code stays in the processor's cache.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Final, Generic, TypeAlias, TypeVar

from msgspec import Struct

from conclave.core.audit.records import Style, Subject, request_record, response_record
from conclave.sdk.engine import Response
from conclave.sdk.errors import RequestError
from conclave.telemetry.metrics import Metrics

log = logging.getLogger(__name__)

READS_MAX: Final = 16
"""A batch of this size is written at once, so that no step takes long."""

BatchLines: TypeAlias = dict[str, list[bytes]]
"""For the path of each device: the request's and the response's record of each read, without line breaks."""


class Read(Struct):
    """A served read without records. If they cannot be written, an error replaces its outcome."""

    subject: Subject
    began_ns: int
    outcome: Response | RequestError
    done: Callable[[Response | RequestError], None]


R = TypeVar("R", bound=Read)


class ReadBatch(Generic[R]):
    """The reads of one process that wait for their records.

    Args:
        record: returns the reads whose outcomes may leave, and takes over the others. It must not raise.
    """

    def __init__(self, record: Callable[[list[R]], list[R]]) -> None:
        self._record = record
        self._waiting: list[R] = []
        self._recorded: list[R] = []

    def add(self, read: R) -> None:
        """Record a read, and pass on its outcome at the end of this iteration."""
        if not self._waiting:
            asyncio.get_running_loop().call_soon(self._finish)
        self._waiting.append(read)
        if len(self._waiting) >= READS_MAX:
            self.write()

    def write(self) -> None:
        """Record the waiting reads now."""
        reads, self._waiting = self._waiting, []
        if reads:
            self._recorded += self._record(reads)

    def _finish(self) -> None:
        self.write()
        reads, self._recorded = self._recorded, []
        respond(reads)


def respond(reads: Iterable[Read]) -> None:
    """Pass on the outcomes of recorded reads."""
    for read in reads:
        try:
            read.done(read.outcome)
        except Exception:  # the edge of a request: the others must get their responses
            log.exception("a response failed")


def lines_of(reads: list[R], styles: Mapping[str, Style], now_ns: int) -> BatchLines:
    """Return the records of some reads."""
    by_device: BatchLines = {}
    for path, style in styles.items():
        lines = by_device[path] = []
        for read in reads:
            lines.append(style.line(request_record(read.subject, read.began_ns, style)))
            lines.append(style.line(response_record(read.subject, now_ns, style, read.outcome)))
    return by_device


def count_batch(metrics: Metrics, read_count: int, began_seconds: float) -> None:
    """Give each record its share of the time since this value of `time.perf_counter`."""
    milliseconds = (time.perf_counter() - began_seconds) * 1e3 / (2 * read_count)
    for _ in range(read_count):
        metrics.audit_request.observe(milliseconds)
        metrics.audit_response.observe(milliseconds)
