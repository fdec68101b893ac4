"""The last stage of verifying audit files: names the records that were changed, removed, inserted or reordered. Pure.

A node writes its records in *runs*: uninterrupted series under one key, numbered from 1. The ids of its runs ascend. The
cluster stores a *checkpoint* for each run, with the number of its last confirmed record. A record is *authentic* if its MAC
is right (`core/audit/chain/links.py`).

The records of one device on one node have one order: by run, then by number. Files may come in any order, but each must hold
an uninterrupted part of it. A finding is at the first line that differs from what the node wrote.

`scanning.py` has split each file into *segments* of consecutive authentic records, and *faults*: lines that are not
authentic. The segments are sorted into the order of writing, which reveals duplicates, misplaced segments and gaps.

Gaps and faults explain each other. If record 7 is missing and a faulty line stands between records 6 and 8, the record was
changed. A gap without a fault means removed records, and a fault without a gap usually means an inserted line.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from enum import StrEnum
from itertools import pairwise
from typing import Final, NamedTuple

from msgspec import Struct

from conclave.audit_logs.verification.replaced_keys import ReplacedKeys
from conclave.audit_logs.verification.scanning import Fault, Place, Scan, Segment
from conclave.core.audit.chain.links import Checkpoint, node_tag, started_ns
from conclave.formats.timestamps import rfc3339

FINDINGS_MAX: Final = 100
"""Limit of the findings in a verdict."""
_SECOND_CHARACTERS: Final = len("2000-01-01T00:00:00")


class Kind(StrEnum):
    CHANGED = "changed"
    REMOVED = "removed"
    INSERTED = "inserted"
    DUPLICATED = "duplicated"
    REORDERED = "reordered"
    CUT_OFF = "cut off"
    CONVERTED = "converted"
    FOREIGN = "foreign"
    OLD_KEY = "old key"


class Scope(Struct, frozen=True):
    """What the files are meant to cover, from the flags `-node` and `-allow-missing-…`; `nodes` is empty for all nodes."""

    nodes: tuple[str, ...] = ()
    may_lack_start: bool = False
    may_lack_end: bool = False
    may_lack_logs: bool = False


class Finding(Struct, frozen=True):
    """One difference from what was written. It has no file if nothing of its node is left."""

    kind: Kind
    detail: str
    file: str = ""
    line: int = 0
    request_id: str = ""


class NodeSummary(Struct, frozen=True):
    """The authentic records of one device on one node. The `unconfirmed` ones are later than their run's checkpoint."""

    device: str
    node: str
    records: int
    unconfirmed: int
    first_time: str
    last_time: str


class Verdict(Struct, frozen=True):
    """The result; `findings` are in the order of the log, and `notes` name what was accepted without proof."""

    valid: bool
    records: int
    unconfirmed: int
    findings: list[Finding]
    nodes: list[NodeSummary]
    notes: list[str]


# A *part* is a segment together with its file, whose content is a `Scan`. The segment's `first` and `last` are the fields
# `chain` of its first and last record. Its `start` and `end` are the lines of these records.
class _Part(NamedTuple):
    scan: Scan
    segment: Segment

    @property
    def run(self) -> str:
        return self.segment.first.run

    @property
    def position(self) -> tuple[str, int]:
        return self.segment.first.run, self.segment.first.number

    @property
    def records(self) -> int:
        return self.segment.last.number - self.segment.first.number + 1


class _Gap(NamedTuple):
    """Missing records of a run, and the parts around them."""

    run: str
    first: int
    last: int
    # None if the gap is before the node's first part in all files, or after its last one.
    before: _Part | None
    after: _Part | None

    @property
    def ends_run(self) -> bool:
        """Whether its run has records before it, and none after it."""
        if self.before is None or self.before.run != self.run:
            return False
        return self.after is None or self.after.run != self.run

    @property
    def records(self) -> int:
        return self.last - self.first + 1

    def faults(self) -> list[tuple[Scan, Fault]]:
        """Return the faults that stand in the place of the missing records, each with its file."""
        scans = {part.scan for part in (self.before, self.after) if part is not None}
        return [(scan, fault) for scan in scans for fault in scan.faults if self.surrounds(scan, fault.start.line)]

    def surrounds(self, scan: Scan, line: int) -> bool:
        """Tell whether a line of a file lies between the parts around the gap. A part in another file sets no limit."""
        before = self.before
        after = self.after
        if before is not None and before.scan is scan and line <= before.segment.end.line:
            return False
        if after is not None and after.scan is scan:
            return line < after.segment.start.line
        return True


class _Period(NamedTuple):
    """Times in RFC 3339, cut to the second, so that they compare as text."""

    start: str
    end: str


def judge(
    scans: Sequence[Scan], checkpoints: Sequence[Checkpoint], scope: Scope, ends_ns: Mapping[str, int]
) -> Verdict:
    """Return the verdict on these files.

    `ends_ns` has the date at which each earlier key of the MACs was replaced, by its epoch; see `ReplacedKeys`.
    """
    return _Judge(sorted(scans, key=_start_of_file), checkpoints, scope, ends_ns).verdict()


def _start_of_file(scan: Scan) -> tuple[str, str, int]:
    if not scan.segments:
        return "", "", 0
    segment = scan.segments[0]
    return segment.start.time[:_SECOND_CHARACTERS], segment.first.run, segment.first.number


class _Judge:
    def __init__(
        self, scans: Sequence[Scan], checkpoints: Sequence[Checkpoint], scope: Scope, ends_ns: Mapping[str, int]
    ) -> None:
        self._scans = scans
        self._scope = scope
        self._checkpoints = checkpoints
        self._ends_ns = ends_ns
        self._unproven = 0  # records under replaced keys that no checkpoint proves; `_of_keys` counts them for `_notes`
        # A *log* is the id of a device with its destination. A record names its log, and has only a tag of its node's id.
        # These two maps give the names for messages.
        self._devices = {each.log: each.device for each in checkpoints}
        self._nodes = {node_tag(each.node_id): each.node_id for each in checkpoints}
        self._parts: dict[tuple[str, str], list[_Part]] = defaultdict(list)  # by log and node, as in the files
        for scan in scans:
            for segment in scan.segments:
                self._parts[segment.first.log, segment.first.node].append(_Part(scan, segment))
        # The faults that stand where records are missing, by file and line. `_missing` finds them, and `_explain` needs them.
        self._faults_in_gaps: set[tuple[Scan, int]] = set()

    def verdict(self) -> Verdict:
        findings = list(self._absent_nodes())
        nodes = []
        for (log, node), parts in self._parts.items():
            checkpoints = self._checkpoints_by_run(log, node)
            counts = _counts(checkpoints, parts)
            ordered, duplicates = _without_duplicates(parts)
            findings += [_at(each, Kind.DUPLICATED, "the record occurs twice") for each in duplicates]
            findings += [*self._of_keys(ordered, checkpoints), *_disorder(ordered), *_broken_links(ordered)]
            for gap in _gaps(ordered, counts):
                if finding := self._missing(gap, node):
                    findings.append(finding)
            nodes.append(self._summary(log, node, ordered, counts))
        for scan in self._scans:  # only now, because the gaps explain the faults
            findings += self._of_lines(scan)
        if not self._parts and not findings:
            findings.append(Finding(Kind.REMOVED, "there is no chained record", file=self._scans[0].name, line=1))
        findings = self._in_order_of_log(findings)
        records = sum(each.records for each in nodes)
        unconfirmed = sum(each.unconfirmed for each in nodes)
        return Verdict(
            valid=not findings,
            records=records,
            unconfirmed=unconfirmed,
            findings=findings[:FINDINGS_MAX],
            nodes=nodes,
            notes=list(self._notes()),
        )

    def _in_order_of_log(self, findings: Sequence[Finding]) -> list[Finding]:
        """Sort by file and line, with a conversion first in its line. Findings without a file come last."""
        ranks = {scan.name: rank for rank, scan in enumerate(self._scans)}
        return sorted(
            findings, key=lambda each: (ranks.get(each.file, len(ranks)), each.line, each.kind is not Kind.CONVERTED)
        )

    def _checkpoints_by_run(self, log: str, node: str) -> dict[str, Checkpoint]:
        return {each.run: each for each in self._checkpoints if (each.log, node_tag(each.node_id)) == (log, node)}

    def _of_keys(self, ordered: Sequence[_Part], checkpoints: Mapping[str, Checkpoint]) -> Iterator[Finding]:
        keys = ReplacedKeys([part.segment for part in ordered], checkpoints, self._ends_ns)
        for part in ordered:
            if problem := keys.problem(part.segment):
                yield _at(part, Kind.OLD_KEY, problem)
            elif not keys.is_proven(part.segment):
                self._unproven += part.records

    def _missing(self, gap: _Gap, node: str) -> Finding | None:
        """Return the finding for a gap; None if the scope allows the gap, or something else explains it."""
        if gap.before is None and self._scope.may_lack_start:
            return None
        if gap.after is None and self._scope.may_lack_end:
            return None
        faults = gap.faults()
        self._faults_in_gaps.update((scan, fault.start.line) for scan, fault in faults)
        faulty_lines = sum(fault.lines for _, fault in faults)
        if faulty_lines >= gap.records:  # The faults get their own findings.
            return None
        if gap.before is not None and _ends_unread(gap.before, gap.after):
            return None
        numbers = f"record {gap.first} is" if gap.first == gap.last else f"records {gap.first} to {gap.last} are"
        run = f"the run of node {self._nodes.get(node, node)} that began {rfc3339(started_ns(gap.run))}"
        detail = f"{numbers} missing from {run}"
        return _finding_of_gap(gap, detail)

    def _absent_nodes(self) -> Iterator[Finding]:
        """Yield a finding for each log of a node that has checkpoints, but no record in the files."""
        if not self._parts or not all(scan.is_complete for scan in self._scans):
            return
        period = _period_of_parts([part for parts in self._parts.values() for part in parts])
        absent: dict[tuple[str, str, str], int] = defaultdict(int)
        # `expected` has the pairs of log and node whose absence `may_lack_logs` does not excuse:
        #
        #   the files have                                                      the absence is a finding
        #   other nodes' records of this log                                    always
        #   only other nodes' logs of this device, from the time of the run     always
        #   neither                                                             unless `may_lack_logs`
        #
        # In each case, a run counts only if `_is_in_scope`.
        expected = {(each.log, each.node_id) for each in self._checkpoints if self._belongs_to_files(each, period)}
        for each in self._checkpoints:
            is_wanted = (each.log, each.node_id) in expected or not self._scope.may_lack_logs
            is_absent = (each.log, node_tag(each.node_id)) not in self._parts
            if is_wanted and is_absent and self._is_in_scope(each, period):
                absent[each.device, each.node_id, each.log] += each.records
        for (device, node_id, log), records in sorted(absent.items()):
            detail = f"all {records} records of node {node_id} on device {device} are missing"
            remedy = "choose nodes with -node" if (log, node_id) in expected else "use -allow-missing-logs"
            yield Finding(Kind.REMOVED, f"{detail}; add its files, or {remedy}")

    def _belongs_to_files(self, checkpoint: Checkpoint, period: _Period) -> bool:
        """Tell whether a run is of a log in the files; or of the same device and time, in another node's own log."""
        if any(log == checkpoint.log for log, _ in self._parts):
            return True
        nodes = {node for log, node in self._parts if self._devices.get(log) == checkpoint.device}
        if not nodes or node_tag(checkpoint.node_id) in nodes:
            return False
        run = _period_of_run(checkpoint)
        return run.start <= period.end and run.end >= period.start

    def _is_in_scope(self, checkpoint: Checkpoint, period: _Period) -> bool:
        # `period` is the time that the files cover. A run is out of scope if its node was not chosen, or if it lies wholly
        # before or after that period, and the files may lack that side.
        scope = self._scope
        run = _period_of_run(checkpoint)
        if scope.nodes and checkpoint.node_id not in scope.nodes:
            return False
        if scope.may_lack_start and run.end <= period.start:
            return False
        return not (scope.may_lack_end and run.start >= period.end)

    def _of_lines(self, scan: Scan) -> Iterator[Finding]:
        for cause, line in scan.conversions.items():
            detail = f"the file was saved again with {cause}; its records were verified without that"
            yield Finding(Kind.CONVERTED, detail, scan.name, line)
        for place in scan.contradicted:
            yield _finding(scan, place, Kind.CHANGED, "the record differs from its checkpoint")
        for fault in scan.faults:
            # A file can begin with records from before the option `chain` was set. They lack that field, and so are a fault.
            is_unchained = fault.start.line == 1 and scan.unchained > 0
            # The flag excuses the fault only if it has no other lines, and the files have at least one authentic record.
            if is_unchained and self._scope.may_lack_start and fault.lines == scan.unchained and self._parts:
                continue
            kind, detail = self._explain(scan, fault)
            if is_unchained and kind is Kind.INSERTED:
                detail += "; if the file is older than the option chain, use -allow-missing-start"
            yield _finding(scan, fault.start, kind, detail)

    def _explain(self, scan: Scan, fault: Fault) -> tuple[Kind, str]:
        link = fault.link  # the line's field `chain`; None if it has none
        detail = fault.problem
        if fault.lines > 1:
            detail += f" ({fault.lines} lines in a row are not authentic)"
        if (scan, fault.start.line) in self._faults_in_gaps:
            return Kind.CHANGED, detail
        if link is None:
            return Kind.INSERTED, detail
        if link.log not in self._devices and all(log != link.log for log, _ in self._parts):
            cause = "it is forged, or from another cluster, or from before the restore of another cluster's snapshot"
            return Kind.FOREIGN, f"{detail}, and this cluster does not know its device: {cause}"
        # The line claims to be a certain record. If the authentic record is in the files too, the line is an extra one.
        segments = (part.segment for part in self._parts.get((link.log, link.node), ()))
        exists = any(
            each.first.run == link.run and each.first.number <= link.number <= each.last.number for each in segments
        )
        return Kind.INSERTED if exists else Kind.CHANGED, detail

    def _summary(self, log: str, node: str, ordered: Sequence[_Part], counts: Mapping[str, int]) -> NodeSummary:
        unconfirmed = 0
        for part in ordered:
            confirmed_number = counts.get(part.run, 0)
            records_after = max(0, part.segment.last.number - confirmed_number)
            unconfirmed += min(part.records, records_after)
        return NodeSummary(
            device=self._devices.get(log, log),
            node=self._nodes.get(node, node),
            records=sum(part.records for part in ordered),
            unconfirmed=unconfirmed,
            first_time=ordered[0].segment.start.time,
            last_time=ordered[-1].segment.end.time,
        )

    def _notes(self) -> Iterator[str]:
        if self._unproven:
            yield f"{self._unproven} records have a replaced key and reach no checkpoint: its holder could have written them"
        for scan in self._scans:
            for line in scan.torn:
                yield f"{scan.name}:{line}: an incomplete line, as a crash or a write in progress leaves it"
            if scan.unchained and self._scope.may_lack_start:
                yield f"{scan.name}: the first {scan.unchained} records have no chain field, and were not verified"
            if not scan.is_complete:
                yield f"{scan.name}: too many findings; the rest of the file was not read"
        yield from self._absent_logs()

    def _absent_logs(self) -> Iterator[str]:
        """Yield a note for each log that has checkpoints but no file, even if the scope allows its absence."""
        logs = {log for log, _ in self._parts}
        nodes = self._scope.nodes
        absent: dict[str, list[Checkpoint]] = defaultdict(list)
        for each in self._checkpoints:
            if each.log not in logs and (not nodes or each.node_id in nodes):
                absent[each.log].append(each)
        for log, runs in sorted(absent.items()):
            records = sum(each.records for each in runs)
            last_ns = max(each.time_ns for each in runs)
            yield (
                f"log {log} of device {self._devices[log]} was NOT verified: the cluster has checkpoints of {records} "
                f"records until {rfc3339(last_ns)}, but none was found in these files; add its files"
            )


def _counts(checkpoints: Mapping[str, Checkpoint], parts: Sequence[_Part]) -> dict[str, int]:
    """Return how many records each run had at least, according to its checkpoint and to the next run."""
    counts = {run: each.records for run, each in checkpoints.items()}
    # A run's first record names the node's previous run, if any, with the number of its records.
    for run, records in filter(None, (part.segment.first.previous_run for part in parts)):
        counts[run] = max(counts.get(run, 0), records)
    return counts


def _period_of_parts(parts: Sequence[_Part]) -> _Period:
    start = min(part.segment.start.time[:_SECOND_CHARACTERS] for part in parts)
    end = max(part.segment.end.time[:_SECOND_CHARACTERS] for part in parts)
    return _Period(start, end)


def _period_of_run(checkpoint: Checkpoint) -> _Period:
    start = rfc3339(started_ns(checkpoint.run))
    end = rfc3339(checkpoint.time_ns)
    return _Period(start[:_SECOND_CHARACTERS], end[:_SECOND_CHARACTERS])


def _finding(scan: Scan, place: Place, kind: Kind, detail: str) -> Finding:
    return Finding(kind, detail, scan.name, place.line, place.request_id)


def _at(part: _Part, kind: Kind, detail: str) -> Finding:
    return _finding(part.scan, part.segment.start, kind, detail)


def _finding_of_gap(gap: _Gap, detail: str) -> Finding:
    """Place the finding where the missing records belong: after the part before them, or at the part after them."""
    # The first matching row applies:
    #
    #   the missing records are                     kind       the finding is at
    #   before the node's first part                REMOVED    the start of `after`
    #   after the node's last part                  CUT_OFF    the line that follows `before`
    #   the end of a run, before another run        CUT_OFF    the line that follows `before`
    #   within a run, between two files             REMOVED    the line that follows `before`
    #   within a run, in one file                   REMOVED    the start of `after`
    #   the start of a run, or a whole run          REMOVED    the start of `after`
    before = gap.before
    after = gap.after
    if before is None:
        assert after is not None, "a node with records has a part on one side"
        hint = "if old files were deleted on purpose, use -allow-missing-start"
        return _at(after, Kind.REMOVED, f"before this line, {detail}; {hint}")
    if after is None:
        return _after(before, Kind.CUT_OFF, detail, "for a copy of a growing log, use -allow-missing-end")
    continuation = f"the log continues at {after.scan.name}:{after.segment.start.line}"
    if gap.ends_run:
        return _after(before, Kind.CUT_OFF, detail, continuation)
    if after.scan is not before.scan and gap.first > 1:
        return _after(before, Kind.REMOVED, detail, continuation)
    return _at(after, Kind.REMOVED, f"before this line, {detail}")


def _after(part: _Part, kind: Kind, detail: str, hint: str) -> Finding:
    end = part.segment.end
    if end.request_id:
        detail += f", after request {end.request_id}"
    return Finding(kind, f"{detail}; {hint}", part.scan.name, end.line + 1)


def _ends_unread(before: _Part, after: _Part | None) -> bool:
    """Whether the records between two parts may be in the unread rest of a file."""
    return not before.scan.is_complete and (after is None or after.scan is not before.scan)


def _without_duplicates(parts: Sequence[_Part]) -> tuple[list[_Part], list[_Part]]:
    """Return the parts that add records, in the order of writing; and those that start with a repeated record."""
    ordered: list[_Part] = []
    duplicates = []
    # Of two parts that start with the same record, the longer one comes first, and the shorter one is the duplicate.
    for part in sorted(parts, key=lambda each: (each.position, -each.segment.last.number)):
        # The position of the last record so far. A part can both repeat records up to there, and add later ones.
        reached = (ordered[-1].run, ordered[-1].segment.last.number) if ordered else ("", 0)
        if part.position <= reached:
            duplicates.append(part)
        if (part.run, part.segment.last.number) > reached:
            ordered.append(part)
    return ordered, duplicates


def _disorder(ordered: Sequence[_Part]) -> Iterator[Finding]:
    """Yield the first misplaced part of each file."""
    ranks: dict[Scan, list[int]] = defaultdict(list)
    for rank, part in enumerate(ordered):
        ranks[part.scan].append(rank)
    for of_file in ranks.values():
        # A file holds an uninterrupted part of the order, so its ranks count up from the lowest, line by line.
        as_read = sorted(of_file, key=lambda rank: ordered[rank].segment.start.line)
        for expected, rank in enumerate(as_read, of_file[0]):
            if rank != expected:
                due = ordered[expected]
                detail = f"the record that belongs here is at {due.scan.name}:{due.segment.start.line}"
                yield _at(ordered[rank], Kind.REORDERED, detail)
                break


def _broken_links(ordered: Sequence[_Part]) -> Iterator[Finding]:
    """Yield a finding where two parts have consecutive numbers, but the second does not name the MAC of the first."""
    for before, after in pairwise(ordered):
        last = before.segment.last
        first = after.segment.first
        if (first.run, first.number) == (last.run, last.number + 1) and first.previous != last.mac:
            yield _finding(before.scan, before.segment.end, Kind.CHANGED, "the next record follows another one")


def _gaps(ordered: Sequence[_Part], counts: Mapping[str, int]) -> Iterator[_Gap]:
    """Yield the missing records before the first part, between two parts, and after the last one."""
    for before, after in pairwise([None, *ordered, None]):
        if before is not None and after is not None and before.run == after.run:
            first_missing = before.segment.last.number + 1
            last_missing = after.segment.first.number - 1
            if first_missing <= last_missing:
                yield _Gap(before.run, first_missing, last_missing, before, after)
        else:
            yield from _gaps_between_runs(before, after, counts)


def _gaps_between_runs(before: _Part | None, after: _Part | None, counts: Mapping[str, int]) -> Iterator[_Gap]:
    """Yield the missing end of one run, the runs that are missing entirely, and the missing start of the next run."""
    earlier_run = ""  # sorts before every run
    if before is not None:
        earlier_run = before.run
        reached = before.segment.last.number
        if counts.get(earlier_run, 0) > reached:
            yield _Gap(earlier_run, reached + 1, counts[earlier_run], before, after)
    for run in sorted(counts):
        if earlier_run < run and (after is None or run < after.run):
            yield _Gap(run, 1, counts[run], before, after)
    if after is not None and after.segment.first.number > 1:
        yield _Gap(after.run, 1, after.segment.first.number - 1, before, after)
