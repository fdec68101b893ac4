"""Audit devices: their configuration, and the rule that every served request must be recorded.

The devices are replicated records. Each node opens them itself, so a standby that serves a read records it, too. A request
is recorded before it has an effect, and its response before it is sent. If there are devices, but none accepts a record,
the request is rejected: an unrecorded response would be worse. Only routes with `Works.WITH_FAILED_AUDIT` go on.

A *declared* device comes from an `audit` block of the configuration; the others were created by clients. A device *takes* a
record when it accepts it, and one device is enough. A batch of records goes to a regular file in one write. If that write
fails, or the device is of another kind, the records are offered one by one, so that only the unrecorded requests are
rejected.

The storage area `audit` has one `AuditDevice` for each device, under its path. Source: Vault's page "Audit devices".
"""

import asyncio
import contextlib
import logging
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from hashlib import blake2s
from pathlib import Path
from typing import Final
from urllib.parse import quote

from msgspec import Struct, msgpack, structs

from conclave.cluster.health import Health
from conclave.core.audit.devices import Chain, Device, DeviceBusy, DeviceFailed, joined
from conclave.core.audit.file_device import DISCARD, STANDARD_STREAMS, FileDevice, check_content
from conclave.core.audit.hashing import hasher
from conclave.core.audit.large_records import HashedRequests
from conclave.core.audit.monitor import ORDINARY_BYTES_MAX, RESCUE, DeviceMonitor, outage_start, report
from conclave.core.audit.options import (
    FILE_OPTIONS,
    bytes_max,
    destination,
    file_mode,
    file_seconds_max,
    is_jsonx,
    is_switched_on,
    without_file,
    write_seconds_max,
)
from conclave.core.audit.records import BatchLines, Style, Subject, request_record, response_record
from conclave.core.audit.rotation import Rotation
from conclave.core.audit.shared_file import SharedFile, Slots
from conclave.core.audit.socket_device import PATIENCE_SECONDS, SocketDevice
from conclave.core.audit.syslog_device import SyslogDevice
from conclave.core.audit.threaded_file import ThreadedFile
from conclave.formats.pem import memory_file
from conclave.sdk.engine import Request, Response, Storage, Works
from conclave.sdk.errors import InternalError, InvalidRequest, RequestError, Unavailable, forget_frames
from conclave.telemetry.metrics import Counter, Metrics, Summary

log = logging.getLogger(__name__)

type Lines = Mapping[Style, bytes]
"""The record of a response in the format of each device."""

KEY_BYTES: Final = 32
DEVICES_MAX: Final = 16
"""Limit of devices, because each record is written to all of them while its client waits."""
CHECK_SECONDS: Final = 1.0
"""How often each device is checked, so that a node without clients notices a failure and its end."""
HAND_OVER_SECONDS: Final = 3.0
"""A leader whose last device has failed hands over to a healthier member. For this long, a new leader is expected, so a
rejected request gets `NotRecordedYet`."""
PROBE_SECONDS_MAX: Final = 5.0
"""Time limit for the first connection to a new device."""
TEST_PATH: Final = "sys/audit/test"
NOT_RECORDED: Final = "no audit device has recorded this request, so it was rejected"
OUTAGE: Final = f"{NOT_RECORDED}; the node's log has the reason. {RESCUE}"
UNKNOWN_DEVICES: Final = "this node cannot read the list of audit devices, so it rejects requests that it cannot record"


class AuditDevice(Struct, array_like=True, frozen=True):
    """A stored device. New fields go last, with defaults."""

    path: str  # "file/"
    type: str
    description: str
    options: dict[str, str]
    key: bytes  # for its hashes
    is_local: bool = False
    is_declared: bool = False  # by the configuration, which alone can change it

    @property
    def is_chained(self) -> bool:
        """Whether its records get the field `chain`."""
        # A *chained* device links its records by MACs, in uninterrupted series called *runs* (`Chain` in `devices.py`).
        return is_switched_on(self.options, "chain") and not is_jsonx(self.options)

    @property
    def prefix(self) -> bytes:
        """The text before each record."""
        return self.options.get("prefix", "").encode()

    @property
    def file(self) -> str:
        """The file that it writes; empty for other types, for a standard stream, and for `discard`."""
        file = destination(self.type, self.options)
        return file if self.type == "file" and file not in (DISCARD, *STANDARD_STREAMS) else ""

    def with_file_of(self, blocks: Iterable[AuditDevice]) -> AuditDevice:
        """Return the device as a node with these `audit` blocks uses it: a declared device writes to the block's file."""
        block = next((each for each in blocks if each.path == self.path), None)
        if block is None or not self.is_declared:
            return self
        if not self.file or not block.file:
            return self
        file_options = {name: block.options[name] for name in FILE_OPTIONS if name in block.options}
        return structs.replace(self, options=without_file(self.options) | file_options)

    def tag(self) -> bytes:
        """Return an id that changes with any setting. Workers find the device's slot by it."""
        return blake2s(msgpack.encode(self, order="deterministic"), digest_size=16).digest()

    def style(self) -> Style:
        """Return the format of its records, and the functions that hash their secrets."""
        is_raw = is_switched_on(self.options, "log_raw")
        hide = (lambda text: text) if is_raw else hasher(self.key)
        hides_accessors = is_switched_on(self.options, "hmac_accessor", default=True)
        hide_accessor = hide if hides_accessors else lambda text: text
        elides_lists = is_switched_on(self.options, "elide_list_responses")
        return Style(hide, hide_accessor, elides_lists=elides_lists, is_jsonx=is_jsonx(self.options), is_raw=is_raw)


class AuditTable:
    """The devices, in one directory."""

    __slots__ = ("_storage",)

    def __init__(self, storage: Storage) -> None:
        self._storage = storage

    def all(self) -> list[AuditDevice]:
        """Return every device, sorted by path."""
        found = (self._storage.get(name, AuditDevice) for name in self._storage.list())
        return sorted((device for device in found if device is not None), key=lambda device: device.path)

    def at(self, path: str) -> AuditDevice | None:
        """Return the device of this path ("file/")."""
        return self._storage.get(quote(path, safe=""), AuditDevice)

    def put(self, device: AuditDevice) -> None:
        """Add a device.

        Raises:
            InvalidRequest: its path is taken, or there are too many devices.
        """
        devices = self.all()
        if any(device.path.startswith(other.path) or other.path.startswith(device.path) for other in devices):
            raise InvalidRequest("path already in use")
        if len(devices) >= DEVICES_MAX:
            raise InvalidRequest(f"there can be at most {DEVICES_MAX} audit devices")
        self._storage.put(quote(device.path, safe=""), device)

    def remove(self, path: str) -> bool:
        """Remove a device; return False if it does not exist."""
        return self._storage.delete(quote(path, safe=""))


class NotRecordedYet(InternalError):
    """No device has accepted a record, but one may catch up, or another node may be about to lead.

    If a standby has forwarded the request, it is told to send it again (`core/node/execution.py`).
    """


class _Open(Struct):
    """A device in use by this node."""

    record: AuditDevice  # the device's settings, not an audit record
    style: Style
    chain: Chain | None
    monitor: DeviceMonitor
    forbidden: Sequence[Path]
    device: Device | None = None  # None until `opened` succeeds
    # Workers may append to a device's file themselves. They take turns with this process by a lock in the device's *slot* of
    # shared memory, and write only while this process *grants* that (`shared_file.py`). `unlock` renews or revokes the grant.
    shared: SharedFile | None = None  # None unless workers can write the file, too

    def opened(self) -> Device:
        """Open the device unless it is open, and return it; raise `DeviceFailed` if it still cannot be opened."""
        if self.device is None:
            record = self.record
            try:
                self.device = open_device(record.type, record.options, self.forbidden, may_rotate=record.is_declared)
            except InvalidRequest as error:
                raise DeviceFailed(str(error)) from None
        return self.device

    def take(self, lines: list[bytes], *, is_verification: bool = False) -> None:
        """Write records. `Chain.write` explains `is_verification`.

        Raises:
            DeviceFailed: they were not accepted.
        """
        shared = self.shared
        if shared is not None:
            shared.lock()
        try:
            if self.chain is None:
                self.opened().write(joined(lines, self.record.prefix))
            else:
                self.chain.write(self.opened(), lines, is_verification=is_verification)
        finally:
            if shared is not None:
                shared.unlock(may_grant=not self.monitor.is_failing)

    def take_batch(self, lines: list[bytes]) -> bool:
        """Write several records at once; return False if they must be tried one by one."""
        if not (isinstance(self.device, ThreadedFile) and self.device.is_regular):
            return False
        try:
            self.take(lines)
        except DeviceFailed:
            return False
        return True

    @contextlib.contextmanager
    def without_workers(self, *, is_final: bool = False) -> Iterator[DeviceFailed | None]:
        """Keep workers from the file and the chain. Yield the failure if one still hangs in its write, or else None.

        Taking the lock also adds the workers' records to the chain. With `is_final`, workers may not write afterwards either.
        """
        if self.shared is None:
            yield None
            return
        try:
            self.shared.lock()
        except DeviceFailed as error:
            yield error
            return
        try:
            yield None
        finally:
            self.shared.unlock(may_grant=not (is_final or self.monitor.is_failing))


class AuditBroker:
    """The audit devices of one node.

    Args:
        forbidden: directories where audit logs are not allowed.
        health: gets the conditions of the devices.
        seconds: a clock that never goes back.

    Attributes:
        new_chain: returns the chain for a chained device.
        blocks: the `audit` blocks of this node. They name the files of its declared devices.
        stored: the devices in use, as the table has them.
    """

    new_chain: Callable[[AuditDevice], Chain]
    blocks: Sequence[AuditDevice] = ()
    stored: Sequence[AuditDevice] = ()

    def __init__(
        self,
        forbidden: Sequence[Path],
        now_ns: Callable[[], int],
        health: Health,
        seconds: Callable[[], float] = time.monotonic,
    ) -> None:
        self.forbidden = forbidden
        self.metrics = Metrics()
        self.now_ns = now_ns
        self._slots: Slots | None = None
        self._seconds = seconds
        self._open: dict[str, _Open] = {}
        self._hashed = HashedRequests()
        self._is_list_unknown = False
        self.has_devices = False  # True also while their list is unknown
        self._health = health
        self._next_check: asyncio.TimerHandle | None = None

    @property
    def devices(self) -> list[AuditDevice] | None:
        """The devices in use; None if their list cannot be read."""
        return None if self._is_list_unknown else [opened.record for opened in self._open.values()]

    @property
    def failing(self) -> list[AuditDevice]:
        """The devices in use that cannot write."""
        return [opened.record for opened in self._open.values() if opened.monitor.is_failing]

    @property
    def has_outage(self) -> bool:
        """Whether there are devices, and all of them fail."""
        return outage_start(self._monitors()) is not None

    @property
    def styles(self) -> dict[str, Style]:
        """The formats of the devices in use, by their paths."""
        return {path: opened.style for path, opened in self._open.copy().items()}  # Threads ask, too.

    def reject_all(self) -> None:
        """Reject every request until the next call of `use`, because the list of devices cannot be read."""
        self._is_list_unknown = True
        self.has_devices = True

    def use(self, devices: Sequence[AuditDevice]) -> None:
        """Use exactly these devices: open new ones, and close removed ones."""
        self._is_list_unknown = False
        self.stored = devices
        wanted = {device.path: device.with_file_of(self.blocks) for device in devices}
        for path in [path for path, opened in self._open.items() if wanted.get(path) != opened.record]:
            closed = self._open.pop(path)
            with closed.without_workers(is_final=True) as failure:
                if closed.chain is not None:
                    # `is_exact` marks the run's checkpoint as final. A worker that hangs in its write may still add a record.
                    closed.chain.end_run(is_exact=failure is None)
            if closed.device is not None:
                closed.device.close()
        for path, record in wanted.items():
            if path not in self._open:
                chain = self.new_chain(record) if record.is_chained else None
                self._open[path] = _Open(record, record.style(), chain, DeviceMonitor(path), self.forbidden)
        self.has_devices = bool(self._open)
        # When the last device is removed, one more check cancels the timer, and reports the change.
        if self._open or self._next_check is not None:
            self.check()

    async def reopen(self) -> None:
        """Reopen every device, because its file may have been moved. A file that cannot be opened stays as it was."""
        for path, opened in self._open.items():
            if isinstance(opened.device, ThreadedFile):
                try:
                    with opened.without_workers():
                        opened.device.reopen()
                except DeviceFailed as error:
                    log.error("cannot open an audit device", extra={"device": path, "reason": str(error)})  # noqa: TRY400
            elif opened.device is not None:
                opened.device.close()
                opened.device = None
        self.check()

    def end_runs(self) -> None:
        """End the run of each chained device, so that its last record gets a checkpoint."""
        for opened in self._open.values():
            if opened.chain is not None:
                with opened.without_workers() as failure:
                    opened.chain.end_run(is_exact=failure is None)

    def close(self) -> None:
        """Close every device."""
        self.use([])

    # -- workers (`shared_file.py`) --

    def share(self) -> int:
        """Let workers write to files from the next check on; return the descriptor for their `Slots`."""
        if self._slots is None:
            self._slots = Slots(memory_file("conclave-audit"))
        return self._slots.descriptor

    def _assign_slot(self, opened: _Open) -> None:
        """Give a file device a free slot, if `share` was called and the device has none yet."""
        if self._slots is None or opened.shared is not None:
            return
        file = opened.opened()
        if not isinstance(file, ThreadedFile):
            return
        taken = [each.shared.slot for each in self._open.values() if each.shared is not None]
        slot = self._slots.free(taken)
        if slot is not None:
            opened.shared = SharedFile(slot, opened.record.tag(), file, opened.chain)

    def follow_workers(self) -> None:
        """Count the records that workers have added to the chains."""
        for opened in self._open.values():
            if opened.chain is not None:
                with opened.without_workers():  # Taking the lock does the counting.
                    pass

    # -- health (`monitor.py`) --

    def check(self) -> None:
        """Check the devices now, and then regularly while there are any."""
        if self._next_check is not None:
            self._next_check.cancel()
        self._next_check = asyncio.get_running_loop().call_later(CHECK_SECONDS, self.check) if self._open else None
        for opened in self._open.values():
            with opened.without_workers() as failure:
                if failure is None:
                    self._check(opened)
                else:
                    opened.monitor.failed(failure, self._seconds())
        self._report_soon()

    def _check(self, opened: _Open) -> None:
        try:
            opened.opened().check(has_failed=opened.monitor.is_failing)
        except DeviceBusy:  # It is connecting, or its reader is behind, which is neither a failure nor a success.
            return
        except DeviceFailed as error:
            opened.monitor.failed(error, self._seconds())
        else:
            opened.monitor.passed(self._seconds())
            self._assign_slot(opened)

    def _monitors(self) -> list[DeviceMonitor]:
        return [opened.monitor for opened in self._open.values()]

    def _report_soon(self) -> None:
        """Report after the present request or entry, because a condition may end leadership."""
        asyncio.get_running_loop().call_soon(lambda: report(self._monitors(), self._health))

    # -- slow hashes (`large_records.py`) --

    def has_to_hash(self, request: Request) -> bool:
        """Whether a request is so large that `hash_ahead` must run before it is served."""
        return self.has_devices and self._hashed.is_wanted(request)

    def hash_ahead(self, request: Request) -> None:
        """Hash a large request, in a thread; call `forget` after its response."""
        self._hashed.add(request, [opened.style for opened in list(self._open.values())])

    def forget(self, request: Request) -> None:
        """Drop the hashes of a finished request."""
        self._hashed.forget(request)

    # -- recording --

    def request(self, subject: Subject, error: RequestError | None = None) -> None:
        """Record a request before it is served, or after it was rejected.

        Raises:
            InternalError: there are devices, but none has accepted the record.
            Unavailable: the list of devices is unknown.
        """
        now_ns = self.now_ns()
        metrics = self.metrics
        self._write(
            lambda _path, style: request_record(
                subject, now_ns, style, error, self._hashed.get(subject.request, style)
            ),
            metrics.audit_request,
            metrics.audit_request_failure,
            subject,
        )

    def response(
        self,
        subject: Subject,
        outcome: Response | RequestError,
        *,
        is_admitted: bool = True,
        lines: Lines = frozendict(),
    ) -> None:
        """Record a response before it is sent.

        Args:
            is_admitted: False if the request was not allowed.
            lines: precomputed records.

        Raises:
            InternalError, Unavailable: as for `request`.
        """
        now_ns = self.now_ns()
        metrics = self.metrics
        self._write(
            lambda _path, style: (
                lines.get(style) or response_record(subject, now_ns, style, outcome, is_admitted=is_admitted)
            ),
            metrics.audit_response,
            metrics.audit_response_failure,
            subject,
        )

    def write_prepared(self, records: Sequence[Mapping[str, bytes]], *, are_responses: bool) -> set[int]:
        """Write the request records, or the response records, that another process has built for its prepared writes.

        Args:
            records: one for each write. It maps the path of each device to the line for that device.

        Returns:
            the positions in `records` of those that no device has accepted.
        """
        if self._is_list_unknown:
            return set(range(len(records)))
        if not (self._open and records):
            return set()
        metrics = self.metrics
        began_seconds = time.perf_counter()
        times = metrics.audit_response if are_responses else metrics.audit_request
        failures = metrics.audit_response_failure if are_responses else metrics.audit_request_failure
        unwritten_paths = []
        for path, opened in self._open.items():
            lines = [each[path] for each in records if path in each]
            if len(lines) < len(records) or not opened.take_batch(lines):
                unwritten_paths.append(path)
        rejected = set()
        if unwritten_paths:
            is_taken = len(unwritten_paths) < len(self._open)  # Another device has accepted the whole batch.
            for position, record in enumerate(records):
                try:
                    self._offer(unwritten_paths, partial(_line_for, record), failures, subject=None, is_taken=is_taken)
                except RequestError:
                    rejected.add(position)
        times.observe_many((time.perf_counter() - began_seconds) * 1e3 / len(records), len(records))
        return rejected

    def write_batch(self, lines: BatchLines, read_count: int, *, is_taken: bool = False) -> dict[int, RequestError]:
        """Write the records of reads; return the errors of the rejected ones, by their positions.

        Args:
            lines: for the path of each device, two lines for each read: the record of its request, then that of its response.
            is_taken: whether a worker has already written the records to the devices that `lines` lacks.
        """
        if self._is_list_unknown:
            return {read: Unavailable(UNKNOWN_DEVICES) for read in range(read_count)}
        metrics = self.metrics
        began_seconds = time.perf_counter()
        unwritten_paths = [path for path, each in lines.items() if not self._open[path].take_batch(each)]
        is_taken |= len(unwritten_paths) < len(lines)
        errors: dict[int, RequestError] = {}
        if unwritten_paths:
            counters = (metrics.audit_request_failure, metrics.audit_response_failure)  # in the order of a read's lines
            for read in range(read_count):
                try:
                    for position, failures in enumerate(counters, start=2 * read):
                        line_for = partial(_line_at, lines, position)
                        self._offer(unwritten_paths, line_for, failures, subject=None, is_taken=is_taken)
                except RequestError as error:
                    forget_frames(error)
                    errors[read] = error
        count_batch(metrics, read_count, began_seconds)
        return errors

    def _write(
        self, line_for: Callable[[str, Style], bytes], times: Summary, failures: Counter, subject: Subject
    ) -> None:
        if self._is_list_unknown and not _serves_unrecorded(subject):
            raise Unavailable(UNKNOWN_DEVICES)
        if not self._open:
            return
        began_seconds = time.perf_counter()
        try:
            self._offer(self._open, line_for, failures, subject)
        finally:
            times.observe((time.perf_counter() - began_seconds) * 1e3)

    def _offer(
        self,
        paths: Iterable[str],
        line_for: Callable[[str, Style], bytes],
        failures: Counter,
        subject: Subject | None,
        *,
        is_taken: bool = False,
    ) -> None:
        """Write one record to the devices with these paths; raises like `request`.

        Args:
            line_for: returns the record for a device's path and style.
            subject: None for a record of a batch, whose request never goes on unrecorded.
            is_taken: whether another device has already accepted the record.
        """
        is_busy = False
        # The records of `audit verify` are chained, but must not move the chain's checkpoint (`Chain.write`).
        # `IN_ROOT` means no flags, as for all routes outside `sys/`. Testing for it first only saves the call of `in`.
        is_verification = (
            subject is not None and subject.works is not Works.IN_ROOT and Works.WITHOUT_CHECKPOINT in subject.works
        )
        for path in paths:
            opened = self._open[path]
            line = b""
            try:
                line = line_for(path, opened.style)
                opened.take([line], is_verification=is_verification)
                is_taken = True
            except DeviceFailed as error:
                failures.add()
                # Every working device accepts a record of ordinary size. So for such a record, a later attempt may succeed.
                is_busy |= isinstance(error, DeviceBusy) and len(line) <= ORDINARY_BYTES_MAX
                opened.monitor.failed(error, self._seconds(), len(line))
                self._report_soon()
        if not is_taken:
            self._reject(subject, is_busy=is_busy)

    def _reject(self, subject: Subject | None, *, is_busy: bool) -> None:
        """Raise the error for a record that no device has accepted, unless `_serves_unrecorded` lets its request go on."""
        #   all devices are failing             `is_busy`   error            `_serves_unrecorded` can waive it
        #   no: the record itself is the cause  no          InternalError    no
        #   no                                  yes         NotRecordedYet   yes
        #   for less than `HAND_OVER_SECONDS`   any         NotRecordedYet   yes
        #   for longer                          any         InternalError    yes
        since_seconds = outage_start(self._monitors())  # None unless all devices are failing
        if since_seconds is None and not is_busy:
            raise InternalError(NOT_RECORDED)
        if not _serves_unrecorded(subject):
            if since_seconds is None:  # A device is only busy.
                raise NotRecordedYet(NOT_RECORDED)
            if self._seconds() - since_seconds < HAND_OVER_SECONDS:
                raise NotRecordedYet(OUTAGE)
            raise InternalError(OUTAGE)


def count_batch(metrics: Metrics, read_count: int, began_seconds: float) -> None:
    """Give each record its share of the time since this value of `time.perf_counter`."""
    milliseconds = (time.perf_counter() - began_seconds) * 1e3 / (2 * read_count)
    for times in (metrics.audit_request, metrics.audit_response):
        times.observe_many(milliseconds, read_count)


def _line_for(record: Mapping[str, bytes], path: str, _style: Style) -> bytes:
    if path not in record:
        raise DeviceBusy("it was declared while the request was being committed")
    return record[path]


def _line_at(lines: BatchLines, position: int, path: str, _style: Style) -> bytes:
    return lines[path][position]


def _serves_unrecorded(subject: Subject | None) -> bool:
    """Tell whether a request continues although no device works, and log it if so.

    That needs the root namespace, and a response that is not wrapped, because wrapping would create a token.
    """
    if subject is None or subject.namespace.id or subject.request.wrap_ttl_seconds:
        return False
    request = subject.request
    if Works.WITH_FAILED_AUDIT not in subject.works:
        return False
    if subject.token is not None:  # Other clients are denied, and must not fill the log.
        fields = {"path": request.path, "request_id": request.id, "display_name": subject.token.display_name}
        log.warning("a request was not audited", extra=fields)
    return True


def open_device(
    kind: str,
    options: Mapping[str, str],
    forbidden: Sequence[Path],
    patience_seconds: float = PATIENCE_SECONDS,
    *,
    may_rotate: bool = False,
) -> Device:
    """Open a device with these options; a file is opened, and a socket connects, at its first use.

    `may_rotate` is only for a declared device in use. A device that a client has created, or one that is only opened to try
    it, may name the file of another device, and must not move that file.

    Raises:
        InvalidRequest: an option is wrong, or the device cannot be opened.
    """
    prefix = options.get("prefix", "").encode()
    if kind == "file":
        path = destination(kind, options)
        if not path:
            raise InvalidRequest("file_path is required")
        open_file = partial(FileDevice, path, mode=file_mode(options), prefix=prefix, forbidden=forbidden)
        if may_rotate and (limit_bytes := bytes_max(options)):
            open_file = partial(open_file, rotate=Rotation(Path(path), limit_bytes).rotate_if_due)
        return open_file() if path == DISCARD else ThreadedFile(open_file, file_seconds_max(options))
    if kind == "socket":
        address = options.get("address", "")
        if not address:
            raise InvalidRequest("address is required")
        kind = options.get("socket_type") or "tcp"
        return SocketDevice(address, kind, prefix, patience_seconds, write_seconds_max(options))
    if kind == "syslog":
        return SyslogDevice(options.get("facility", "AUTH"), options.get("tag", "vault"), prefix)
    raise InvalidRequest(f'unknown backend type: "{kind}"')


def probe(
    record: AuditDevice,
    subject: Subject,
    forbidden: Sequence[Path],
    now_ns: int,
    write_chained: Callable[[Device, list[bytes]], None] | None = None,
) -> None:
    """Open a new device and write a test record, so that wrong options are rejected at once. It may block.

    `write_chained` writes that record for a chained device.

    Raises:
        InvalidRequest: it cannot be opened or written.
    """
    device = open_device(record.type, record.options, forbidden, patience_seconds=PROBE_SECONDS_MAX)
    try:
        if record.type == "file":
            device.check(has_failed=False)  # This rejects a forbidden path before the file's content is read.
            check_content(destination(record.type, record.options), record.prefix)
        style = record.style()
        line = request_record(subject, now_ns, style)
        if write_chained is None:
            device.write(line + b"\n")
        else:
            write_chained(device, [line])
    except DeviceFailed as error:
        raise InvalidRequest(str(error)) from None
    finally:
        device.close()


def options_of(given: Mapping[str, object]) -> dict[str, str]:
    """Return a device's options as strings."""
    return {name: str(value).lower() if isinstance(value, bool) else str(value) for name, value in given.items()}
