"""Log lines: one event per line, as text or as a JSON object.

    2026-01-31T12:00:00.123Z [INFO]  core.vault: unsealed
    {"@level":"info","@message":"unsealed","@module":"core.vault","@timestamp":"2026-01-31T12:00:00.123456Z"}

The `extra` fields of a call follow the message as `key=value`, or become JSON fields. Line breaks in values are escaped, so a
value cannot forge a log line. Credentials in addresses and headers are removed (`formats/redaction.py`); callers must not log
any other secret.

A line is formatted at the call, and written by a thread. So an unread terminal, a slow disk or a hanging collector never
blocks the event loop. If more than `LINES_MAX` lines are waiting, further ones are dropped, and their number is logged.

The two formats and the names of the JSON fields are Vault's, as log collectors expect them.
"""

import contextlib
import json
import logging
import os
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from queue import SimpleQueue
from typing import Final, Protocol, TextIO, override
from weakref import WeakValueDictionary

from conclave.formats.redaction import redacted
from conclave.telemetry.log_files import LogFile, Rotation

log = logging.getLogger(__name__)

PACKAGE: Final = "conclave."
LINES_MAX: Final = 10_000
"""Lines that may wait for a slow reader: a few MB."""
FLUSH_SECONDS_MAX: Final = 2.0
"""How long the end of the process waits for the last lines."""
REPEATS_MAX: Final = 5
"""Lines of a `ClientWarning` in a minute, for each reason: a balancer's check must not hide another client's failure."""
ALWAYS: Final = 100
"""The level of `say`. It is above every other level, so that no setting hides the line, but is shown as info."""
logging.addLevelName(ALWAYS, "INFO")
logging.addLevelName(logging.INFO, "INFO")  # Otherwise `setLevel("INFO")` of a plugin or library would mean ALWAYS.
LEVELS: Final = {
    "trace": logging.DEBUG,
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warn": logging.WARNING,
    "error": logging.ERROR,
}
_NAMES: Final = {logging.DEBUG: "debug", logging.INFO: "info", logging.WARNING: "warn", logging.ERROR: "error"}
_STANDARD_ATTRIBUTES: Final = frozenset(logging.makeLogRecord({}).__dict__) | {"message", "asctime", "taskName"}
"""The attributes of a log record that do not come from `extra`."""
_line_locks: Final[WeakValueDictionary[tuple[int, int], threading.Lock]] = WeakValueDictionary()
"""By the device and inode of a file or pipe, so that all its descriptors share one lock."""


class TextFormatter(logging.Formatter):
    """Formats lines as text."""

    def format(self, record: logging.LogRecord) -> str:
        """Return the line of one event; a traceback follows, indented."""
        fields = "".join(f" {key}={_quoted(value)}" for key, value in fields_of(record).items())
        level = f"[{_level(record).upper()}]"
        line = (
            f"{_timestamp(record, digits=3)} {level:<7} {_module(record)}: {_one_line(redacted(record.getMessage()))}"
        )
        text = line + (":" + fields if fields else "")
        if record.exc_info:
            trace = redacted(self.formatException(record.exc_info))
            text += "\n" + "\n".join("  " + each for each in trace.splitlines())
        return text


class JsonFormatter(logging.Formatter):
    """Formats lines as JSON objects."""

    def format(self, record: logging.LogRecord) -> str:
        """Return the object of one event."""
        fields: dict[str, object] = {
            "@level": _level(record),
            "@message": redacted(record.getMessage()),
            "@module": _module(record),
            "@timestamp": _timestamp(record, digits=6),
        }
        fields |= fields_of(record)
        if record.exc_info:
            fields["error"] = redacted(self.formatException(record.exc_info))
        return json.dumps(fields, ensure_ascii=False, separators=(",", ":"), default=str)


class Destination(Protocol):
    """A destination of log lines. Its methods run in one thread, and may block."""

    def write(self, text: str) -> object:
        """Write whole lines.

        Raises:
            OSError: not all of them could be written.
        """

    def reopen(self) -> None:
        """Open a new file if the old one was moved.

        Raises:
            OSError: it cannot be opened; the old one stays in use.
        """


class Stream(Destination):
    """A stream that is always open: standard error."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        try:
            self._lock = line_lock(stream.fileno())
        except OSError:  # a stream in memory
            self._lock = threading.Lock()

    @override
    def write(self, text: str) -> None:
        with self._lock:
            self._stream.write(text)
            self._stream.flush()

    @override
    def reopen(self) -> None:
        pass


def line_lock(descriptor: int) -> threading.Lock:
    """Return the lock for writing a line. The log and audit devices may share a pipe, which mixes long writes."""
    status = os.fstat(descriptor)
    return _line_locks.setdefault((status.st_dev, status.st_ino), threading.Lock())


class Output(logging.Handler):
    """Writes lines to one destination, in a thread of its own."""

    def __init__(self, formatter: logging.Formatter, place: Destination) -> None:
        super().__init__()
        self.setFormatter(formatter)
        self._place = place
        # A string is a line to write. A function is called by the thread, after it has written the earlier lines.
        self._waiting: SimpleQueue[str | Callable[[], object]] = SimpleQueue()
        self._dropped_count = 0
        threading.Thread(target=self._write, name="log", daemon=True).start()

    def emit(self, record: logging.LogRecord) -> None:
        """Pass a line to the thread."""
        if self._waiting.qsize() >= LINES_MAX:
            self._dropped_count += 1
            return
        try:
            self._waiting.put(self.format(record) + "\n")
        except Exception:  # noqa: BLE001  (a record that cannot be formatted must not fail the caller)
            self.handleError(record)

    def reopen(self) -> None:
        """Open a new file if the old one was moved; later, in the thread."""
        self._waiting.put(self._reopen)

    def flush(self) -> None:
        """Wait for at most `FLUSH_SECONDS_MAX` until the previous lines are written."""
        is_written = threading.Event()
        self._waiting.put(is_written.set)
        is_written.wait(FLUSH_SECONDS_MAX)

    def _write(self) -> None:
        reported_count = 0
        while True:
            waiting = self._waiting.get()
            if not isinstance(waiting, str):
                waiting()
                continue
            self._put(waiting)
            dropped_count = self._dropped_count
            # Lines are dropped only while the queue is full. So a check after each written line notices every drop.
            if dropped_count > reported_count:
                self._put(self._note(dropped_count - reported_count))
                reported_count = dropped_count

    def _put(self, text: str) -> None:
        with contextlib.suppress(OSError, ValueError):  # a log that cannot be written has no way to report that
            self._place.write(text)

    def _note(self, count: int) -> str:
        """Return the line about dropped lines. It is only for this destination, and bypasses its full queue."""
        return self.format(_record(log, logging.ERROR, "lines were dropped", {"count": count})) + "\n"

    def _reopen(self) -> None:
        try:
            self._place.reopen()
        except OSError as error:
            log.error("cannot reopen the log file", extra={"reason": str(error)})  # noqa: TRY400


def configure(level: str, form: str, file: str = "", rotation: Rotation | None = None) -> None:
    """Send every log line to standard error, and optionally to a file; once per process.

    Args:
        level: "trace" (the same as "debug"), "debug", "info", "warn" or "error".
        form: "standard" or "json".
        file: opened for appending, created with mode 0600; "" for none.
        rotation: when to start a new file; by default never.

    Raises:
        OSError: the file cannot be opened.
    """
    places: list[Destination] = [Stream(sys.stderr)]
    if file:
        places.append(LogFile(Path(file), rotation))
    for place in places:
        logging.getLogger().addHandler(Output(formatter(form), place))
    set_level(level)


def formatter(form: str) -> logging.Formatter:
    """Return the formatter for "standard" or "json"."""
    return JsonFormatter() if form == "json" else TextFormatter()


def set_level(level: str) -> None:
    """Change the log level."""
    for output in _outputs():
        output.setLevel(LEVELS[level])
    settle_level()


def settle_level() -> None:
    """Set the root logger's level to the lowest level of its handlers. Call this after a change of the handlers."""
    root = logging.getLogger()
    root.setLevel(min((handler.level for handler in root.handlers if handler.level), default=logging.INFO))
    logging.getLogger("asyncio").setLevel(logging.WARNING)


def watch(level: str, form: str, take: Callable[[str], object]) -> Callable[[], None]:
    """Also pass lines of this level to `take`, even those that the server does not log; return a function to stop it.

    Args:
        level: as for `configure`.
        form: as for `configure`.
        take: called with each line without its line break, in the thread that logs the line.
    """
    handler = _Watch(formatter(form), take)
    handler.setLevel(LEVELS[level])
    root = logging.getLogger()
    root.addHandler(handler)
    settle_level()

    def end() -> None:
        root.removeHandler(handler)
        settle_level()

    return end


class _Watch(logging.Handler):
    def __init__(self, formatter: logging.Formatter, take: Callable[[str], object]) -> None:
        super().__init__()
        self.setFormatter(formatter)
        self._take = take

    def emit(self, record: logging.LogRecord) -> None:
        self._take(self.format(record))


def reopen() -> None:
    """Reopen the log file after it was moved."""
    for output in _outputs():
        output.reopen()


def say(logger: logging.Logger, message: str, **fields: object) -> None:
    """Log the response to an operator's signal, regardless of the level."""
    logger.handle(_record(logger, ALWAYS, message, fields))


def _record(logger: logging.Logger, level: int, message: str, fields: dict[str, object]) -> logging.LogRecord:
    return logger.makeRecord(logger.name, level, fn="", lno=0, msg=message, args=(), exc_info=None, extra=fields)


class ClientWarning:
    """A warning with a rate limit, because any client can cause it.

    Each reason gets `REPEATS_MAX` lines a minute. The next line of that reason says in `omitted` how many were left out.
    """

    def __init__(self, logger: logging.Logger, message: str) -> None:
        self._logger = logger
        self._message = message
        self._counts = Counter[str]()
        self._reset_seconds = 0.0
        self._omitted = Counter[str]()

    def log(self, reason: str, address: str) -> None:
        """Log a line. The reason must be one of a few fixed texts."""
        if time.monotonic() >= self._reset_seconds:
            self._counts = Counter()
            self._reset_seconds = time.monotonic() + 60
        self._counts[reason] += 1
        if self._counts[reason] > REPEATS_MAX:
            self._omitted[reason] += 1
            return
        omitted = {"omitted": self._omitted.pop(reason)} if reason in self._omitted else {}
        self._logger.warning(self._message, extra={"reason": reason, "remote_address": address, **omitted})


def _outputs() -> list[Output]:
    return [handler for handler in logging.getLogger().handlers if isinstance(handler, Output)]


def fields_of(record: logging.LogRecord) -> dict[str, object]:
    """Return the `extra` fields of a call, without credentials."""
    return {key: _redacted(value) for key, value in record.__dict__.items() if key not in _STANDARD_ATTRIBUTES}


def _redacted(value: object) -> object:
    """Return a field's value; it keeps its type unless its text has a credential."""
    text = str(value)
    cleaned = redacted(text)
    return value if cleaned == text else cleaned


def _level(record: logging.LogRecord) -> str:
    return _NAMES.get(record.levelno, record.levelname.lower())


def _module(record: logging.LogRecord) -> str:
    return record.name.removeprefix(PACKAGE)


def _timestamp(record: logging.LogRecord, *, digits: int) -> str:
    whole = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(record.created))
    fraction = int(record.created % 1 * 10**digits)
    return f"{whole}.{fraction:0{digits}}Z"


def _quoted(value: object) -> str:
    text = _one_line(str(value))
    needs_quotes = not text or any(character in text for character in ' "=')
    return json.dumps(text, ensure_ascii=False) if needs_quotes else text


def _one_line(text: str) -> str:
    return text.replace("\r", "\\r").replace("\n", "\\n")
