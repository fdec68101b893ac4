"""Sorts the lines of one audit file into segments of consecutive authentic records, and faults. `verdict.py` judges them.

Each record ends with the field `chain`, whose MAC also covers the previous record's MAC. `core/audit/chain/links.py` parses
the field into a `Link`. The terms:

* A *run* is an uninterrupted series of one node's records under one key. Its records are numbered from 1.
* A *checkpoint* is the number and the MAC of a run's last confirmed record, which the cluster has stored.
* An *epoch* names a key. The key of an earlier epoch is *replaced*, and may have leaked (`replaced_keys.py`).

Only the server has the keys, so the scan sends it *claims* in batches: the digest and the MAC of each record. A record is
*authentic* if the server confirms its claim. Any other line is a *fault*, unless it is *torn*: left incomplete by a node
that was killed during a write.
"""

import json
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import Struct

from conclave.audit_logs.files import LogFile
from conclave.core.audit.chain.links import CLAIMS_MAX, Checkpoint, Link, link_of

type Check = Callable[[bytes], Mapping[int, str]]
"""Sends concatenated claims to the server. Returns the epoch of each valid claim, by the claim's position among them."""

BATCH_BYTES_MAX: Final = 8 << 20
"""Limit of the lines that wait for the server's response."""
# An *interruption* is a fault, a record that contradicts its checkpoint, or a break in a node's chain. Memory grows with the
# number of runs and interruptions, not with that of records.
INTERRUPTIONS_MAX: Final = 1000
"""After this many, the rest of a file is not read."""
_RECORD_START: Final = b'{"time":"'
_TIME: Final = re.compile(rb'\{"time":"([0-9T:.Z-]{20,30})"')
_ILLEGIBLE: Final = "illegible"  # sorts after every time
_REQUEST_ID: Final = re.compile(rb'"request":\{.{0,4096}?"id":"([0-9A-Za-z-]{1,64})"')
_PLAIN_ID: Final = re.compile(r"[0-9A-Za-z-]{1,64}")


class Place(NamedTuple):
    """A line, with the request id and time of its record where they are legible."""

    line: int
    request_id: str = ""
    time: str = ""


class Segment(Struct):
    """Consecutive records of one run in one file; records of other nodes may lie between them.

    Under a replaced key, a segment also ends at its run's checkpoint, and has the `latest_time` of its records.
    """

    first: Link
    start: Place
    last: Link
    end: Place
    epoch: str
    latest_time: str = ""


class Fault(Struct):
    """Adjacent lines that are not authentic records; `link` and `problem` describe the first."""

    start: Place
    link: Link | None
    problem: str
    lines: int = 1


class Scan(Struct, eq=False):
    """The content of one file.

    Attributes:
        conversions: changes of the file's encoding or line endings, as in `LogFile.conversions`.
        torn: the numbers of torn lines.
        unchained: the number of records at the start of the file that lack the field `chain`.
        contradicted: authentic records that differ from their checkpoint.
        is_complete: False if it has too many interruptions.
        has_links: whether any line has the field `chain`, authentic or not.
    """

    name: str
    conversions: dict[str, int]
    segments: list[Segment] = []
    faults: list[Fault] = []
    torn: list[int] = []
    unchained: int = 0
    contradicted: list[Place] = []
    is_complete: bool = True
    has_links: bool = False


class _Dated(Struct):
    time: str


class _Line(NamedTuple):
    number: int
    text: bytes
    link: Link | None
    is_ended: bool  # whether it has a line break

    def place(self) -> Place:
        time = _TIME.search(self.text)
        return Place(self.number, _request_id(self.text), time[1].decode() if time else "")


class _OpenSegment(NamedTuple):
    """A segment that the next record of its log and node may extend. Its `end` is set only by `close`."""

    segment: Segment
    last_line: _Line

    def close(self) -> None:
        self.segment.end = self.last_line.place()


def scan(file: LogFile, check: Check, checkpoints: Mapping[str, Checkpoint], replaced: Collection[str]) -> Scan:
    """Read a file; `checkpoints` are by run, and `replaced` has the earlier epochs.

    Raises:
        TextError: it cannot be read.
    """
    scanner = _Scanner(Scan(file.name, file.conversions), checkpoints, replaced)
    for line, epoch in _checked(file.lines(), check):
        scanner.take(line, epoch)
        if scanner.interruptions >= INTERRUPTIONS_MAX:
            scanner.result.is_complete = False
            break
    return scanner.finish()


def _checked(lines: Iterable[bytes], check: Check) -> Iterator[tuple[_Line, str | None]]:
    """Yield each line with the epoch of its key; None if the line is not authentic."""
    for batch in _batches(lines):
        claims = {line.number: line.link.claim for line in batch if line.link is not None}
        epochs_by_position = check(b"".join(claims.values())) if claims else {}
        epochs = {number: epochs_by_position.get(position) for position, number in enumerate(claims)}
        for line in batch:
            yield line, epochs.get(line.number)


def _batches(lines: Iterable[bytes]) -> Iterator[list[_Line]]:
    batch = []
    size = 0
    for number, read in enumerate(lines, 1):
        text = read.removesuffix(b"\n")
        batch.append(_Line(number, text, link_of(text), is_ended=read.endswith((b"\n", b"\r"))))
        size += len(text)
        if len(batch) == CLAIMS_MAX or size >= BATCH_BYTES_MAX:
            yield batch
            batch = []
            size = 0
    yield batch


class _Scanner:
    def __init__(self, result: Scan, checkpoints: Mapping[str, Checkpoint], replaced: Collection[str]) -> None:
        self.result = result
        self.interruptions = 0
        self._checkpoints = checkpoints
        self._replaced = replaced
        # By log and node. A *log* is one audit device with its destination. Each node has a chain of its own in each log.
        self._open: dict[tuple[str, str], _OpenSegment] = {}
        self._doubtful: _Line | None = None  # torn or a fault, depending on the next line
        self._last_authentic: _Line | None = None

    def take(self, line: _Line, epoch: str | None) -> None:
        """Add the next line; `epoch` is None unless it is authentic."""
        link = line.link
        if link is not None:
            self.result.has_links = True
        # A torn line must start like a record, and contain no complete one. It is accepted before the first record of a run,
        # and at the end of the file (`finish`). So a line that is not authentic stays *doubtful* until the next line shows
        # whether it is torn or a fault.
        doubtful, self._doubtful = self._doubtful, None
        if doubtful is not None:
            starts_run = epoch is not None and link is not None and link.number == 1
            self._settle(doubtful, is_torn=starts_run and self._is_torn(doubtful, line))
        if epoch is None or link is None:
            self._doubtful = line
            return
        # `link.start` is the record's offset in the line. `has_header` is true for every record of a syslog device.
        if link.start and not link.has_header:
            # There is text before the record, and it is no syslog header. That is harmless in one case: several nodes
            # share the file, one has left a torn line, and another has appended this record to it.
            lead = line.text[: link.start]
            if not lead.startswith(_opening(line)) or _has_record(lead):
                self._add_fault(line, "text was put before the record")
                return
            self._settle(line, is_torn=True)
        self._add_record(line, link, epoch)

    def finish(self) -> Scan:
        """Return the result after the last line."""
        line = self._doubtful
        if line is not None:
            self._settle(line, is_torn=not line.is_ended and self._is_torn(line, self._last_authentic))
        for each in self._open.values():
            each.close()
        return self.result

    def _is_torn(self, line: _Line, model: _Line | None) -> bool:
        """Tell whether a line looks like a record that was cut short.

        `model` is an authentic line, which shows how the records of this file start. Without a model, or if syslog adds
        headers, that is unknown. Then only a missing line break shows a torn line.
        """
        if not line.text:
            # Each node that shares a file adds its own line break after a torn line, so empty lines can follow one.
            return bool(self.result.torn)
        if line.link is not None or _has_record(line.text):
            return False
        if model is None or (model.link is not None and model.link.has_header):
            return not line.is_ended
        opening = _opening(model)
        return line.text.startswith(opening) or opening.startswith(line.text)

    def _settle(self, line: _Line, *, is_torn: bool) -> None:
        if not is_torn:
            self._add_fault(line, _problem_of(line))
        elif len(self.result.torn) < INTERRUPTIONS_MAX:
            self.result.torn.append(line.number)

    def _add_fault(self, line: _Line, problem: str) -> None:
        result = self.result
        # Records from before the option `chain` was set are a fault, too. The count lets `verdict.py` excuse them.
        follows_only_unchained = line.number == result.unchained + 1
        if follows_only_unchained and line.link is None and _RECORD_START in line.text:
            result.unchained += 1
        previous = result.faults[-1] if result.faults else None
        if previous is not None and previous.start.line + previous.lines == line.number:  # The two are adjacent.
            previous.lines += 1
        else:
            result.faults.append(Fault(line.place(), line.link, problem))
            self.interruptions += 1

    def _add_record(self, line: _Line, link: Link, epoch: str) -> None:
        self._last_authentic = line
        checkpoint = self._checkpoints.get(link.run)
        if checkpoint is not None and checkpoint.records == link.number and checkpoint.mac != link.mac:
            self.result.contradicted.append(line.place())
            self.interruptions += 1
        # Under a replaced key, the checkpoint's MAC proves only the records up to it. The later ones are judged by their
        # times, so they get a segment of their own.
        is_replaced = epoch in self._replaced
        is_after_checkpoint = checkpoint is not None and link.number == checkpoint.records + 1
        segment = self._put_in_segment(line, link, epoch, needs_new=is_replaced and is_after_checkpoint)
        if is_replaced:
            # Without the "Z", a whole second sorts before its fractions.
            segment.latest_time = max(segment.latest_time, _time_of(line.text), key=lambda time: time.rstrip("Z"))
        self._open[link.log, link.node] = _OpenSegment(segment, line)

    def _put_in_segment(self, line: _Line, link: Link, epoch: str, *, needs_new: bool) -> Segment:
        """Add a record to the open segment of its log and node, or else to a new one, and return that segment."""
        current = self._open.get((link.log, link.node))
        if current is not None:
            last = current.segment.last
            is_next = current.segment.epoch == epoch and _follows(link, last)
            if is_next and not needs_new:
                current.segment.last = link
                return current.segment
            current.close()
            # The ids of a node's runs ascend. A record breaks the chain unless it follows the last or starts a later run.
            starts_later_run = link.number == 1 and link.run > last.run
            if not (is_next or starts_later_run):
                self.interruptions += 1
        place = line.place()
        segment = Segment(first=link, start=place, last=link, end=place, epoch=epoch)
        self.result.segments.append(segment)
        return segment


def _follows(link: Link, last: Link) -> bool:
    return link.previous == last.mac and link.number == last.number + 1 and link.run == last.run


def _time_of(text: bytes) -> str:
    """Return a record's time; `_ILLEGIBLE` if it is missing, ambiguous or not in UTC.

    A forged record could have the key "time" twice: an early time at its start, and a later one that JSON parsers use. So
    the time at the start must equal the parsed one.
    """
    first = _TIME.search(text)
    if first is None:
        return _ILLEGIBLE
    try:
        time = msgspec.json.decode(text[first.start() :], type=_Dated).time
    except ValueError, RecursionError:
        return _ILLEGIBLE
    return time if time.encode() == first[1] and time.endswith("Z") else _ILLEGIBLE


def _opening(line: _Line) -> bytes:
    """Return the bytes with which a device starts each record, its prefix and `_RECORD_START`, from an authentic line."""
    start = line.link.start if line.link is not None else 0
    return line.text[start : line.text.find(_RECORD_START, start) + len(_RECORD_START)]


def _record_in(text: bytes) -> Any:
    """Return the first record in a line; None if there is no complete one."""
    start = text.find(_RECORD_START)
    try:
        record, _ = json.JSONDecoder().raw_decode(text[max(start, 0) :].decode(errors="replace"))
    except ValueError, RecursionError:
        return None
    return record


def _has_record(text: bytes) -> bool:
    return _record_in(text) is not None


def _request_id(text: bytes) -> str:
    match _record_in(text):
        case {"request": {"id": str(found)}} if _PLAIN_ID.fullmatch(found):
            return found
        case _:
            legible = _REQUEST_ID.search(text)
            return legible[1].decode() if legible else ""


def _problem_of(line: _Line) -> str:
    try:
        line.text.decode()
    except UnicodeDecodeError:
        return "the line is not UTF-8; the file may have been saved in another encoding"
    if line.link is not None:
        return "the record does not match its keyed hash"
    return "the line has no valid chain field" if line.text.strip() else "the line is empty"
