"""Audit devices: their configuration, and the rule that every served request must be recorded.

The devices are replicated records. Each node opens them itself, so a standby that serves a read records it, too. A request
is recorded before it is served, and its response before it is sent. If there are devices, but none accepts a record, the
request is rejected: an unrecorded response would be worse than none.

Area `audit`: `<path>`, one record per device. Source: Vault's page "Audit devices".
"""

import asyncio
import contextlib
import logging
import os
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from types import MappingProxyType
from typing import Final, TypeAlias
from urllib.parse import quote

from msgspec import Struct, structs

from conclave.core.audit.devices import Chain, Device, DeviceFailed
from conclave.core.audit.file_device import FileDevice
from conclave.core.audit.hashing import hasher
from conclave.core.audit.large_records import HashedRequests
from conclave.core.audit.options import destination, file_mode, is_jsonx, is_switched_on, write_seconds_max
from conclave.core.audit.records import Style, Subject, request_record, response_record
from conclave.core.audit.socket_device import PATIENCE_SECONDS, SocketDevice
from conclave.core.audit.syslog_device import SyslogDevice
from conclave.sdk.engine import Request, Response, Storage
from conclave.sdk.errors import InternalError, InvalidRequest, RequestError, Unavailable
from conclave.telemetry.metrics import Counter, Metrics, Summary

log = logging.getLogger(__name__)

Lines: TypeAlias = Mapping[Style, bytes]
"""The record of a response in the format of each device."""

KEY_BYTES: Final = 32
DEVICES_MAX: Final = 16
"""Limit of devices, because each record is written to all of them while its client waits."""
LOG_SECONDS: Final = 10.0
"""How often a permanently failing device is logged."""
REOPEN_SECONDS: Final = 5.0
"""How often an unavailable device is opened again: its directory may be mounted later, or its daemon started."""
PROBE_SECONDS_MAX: Final = 5.0
"""Time limit for the first connection to a new device."""
TEST_PATH: Final = "sys/audit/test"
VERIFICATION_PATHS: Final = frozenset({"sys/audit-chain", "sys/audit-chain/verify"})
NOT_RECORDED: Final = "no audit device has recorded this request, so it was rejected"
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
        return is_switched_on(self.options, "chain") and not is_jsonx(self.options)

    def style(self) -> Style:
        is_raw = is_switched_on(self.options, "log_raw")
        hide = (lambda text: text) if is_raw else hasher(self.key)
        hide_accessor = hide if is_switched_on(self.options, "hmac_accessor", default=True) else lambda text: text
        return Style(hide, hide_accessor, is_switched_on(self.options, "elide_list_responses"), is_jsonx(self.options))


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


class _Open(Struct, frozen=True):
    """A device in use by this node; without a writer it could not be opened, and counts as failing."""

    record: AuditDevice
    style: Style
    device: Device | None
    chain: Chain | None

    def take(self, line: bytes, *, is_verification: bool) -> None:
        """Write a line.

        Raises:
            DeviceFailed: it was not accepted.
        """
        if self.device is None:
            raise DeviceFailed("it could not be opened")
        if self.chain is None:
            self.device.write(line)
        else:
            self.chain.write(self.device, line, is_verification=is_verification)


class AuditBroker:
    """The audit devices of one node.

    Args:
        forbidden: directories where audit logs are not allowed.
        seconds: a clock that never goes back.

    Attributes:
        new_chain: returns the chain for a chained device.
    """

    new_chain: Callable[[AuditDevice], Chain]

    def __init__(
        self, forbidden: Sequence[Path], now_ns: Callable[[], int], seconds: Callable[[], float] = time.monotonic
    ) -> None:
        self.forbidden = forbidden
        self.metrics = Metrics()
        self._now_ns = now_ns
        self._seconds = seconds
        self._open: dict[str, _Open] = {}
        self._hashed = HashedRequests()
        self._is_list_unknown = False
        self.has_devices = False  # True also while their list is unknown
        self._failure_logged_seconds: dict[str, float] = {}
        self._tried_seconds: dict[str, float] = {}  # when devices that could not be opened were last tried

    @property
    def devices(self) -> list[AuditDevice] | None:
        """The devices in use; None if their list cannot be read."""
        return None if self._is_list_unknown else [opened.record for opened in self._open.values()]

    @property
    def styles(self) -> dict[str, Style]:
        """The formats of the devices in use, by their paths."""
        return {path: opened.style for path, opened in self._open.items()}

    def reject_all(self) -> None:
        """Reject every request until the next call of `use`, because the list of devices cannot be read."""
        self._is_list_unknown = True
        self.has_devices = True

    def use(self, devices: Sequence[AuditDevice]) -> None:
        """Use exactly these devices: open new ones, and close removed ones."""
        self._is_list_unknown = False
        wanted = {device.path: device for device in devices}
        for path in [path for path, opened in self._open.items() if wanted.get(path) != opened.record]:
            closed = self._open.pop(path)
            if closed.chain is not None:
                closed.chain.end_run()
            if closed.device is not None:
                closed.device.close()
        for path, record in wanted.items():
            if path not in self._open:
                chain = self.new_chain(record) if record.is_chained else None
                self._open[path] = _Open(record, record.style(), self._try_open(record), chain)
        self.has_devices = bool(self._open)

    def _opened(self, path: str) -> _Open:
        """Return a device. If it is not open, try again to open it, unless that was just tried."""
        opened = self._open[path]
        if opened.device is None and self._seconds() - self._tried_seconds.get(path, 0) >= REOPEN_SECONDS:
            opened = self._open[path] = structs.replace(opened, device=self._try_open(opened.record))
        return opened

    def _try_open(self, record: AuditDevice) -> Device | None:
        self._tried_seconds[record.path] = self._seconds()
        try:
            return open_device(record.type, record.options, self.forbidden)
        except InvalidRequest as error:
            log.error("cannot open an audit device", extra={"device": record.path, "reason": str(error)})  # noqa: TRY400
            return None

    async def reopen(self) -> None:
        """Reopen every device, because its file may have been moved. One that cannot be opened stays as it was."""
        for path, before in list(self._open.items()):
            if before.record.type == "file":
                # A hanging disk blocks here, in a thread. Otherwise, the file would be created on the event loop at the next
                # write.
                await asyncio.to_thread(_look_at_directory, before.record)
                device = self._try_open(before.record)
            else:
                device = await asyncio.to_thread(self._try_open, before.record)
            if device is None:
                continue
            surplus: Device | None = device
            if self._open.get(path) is before:  # otherwise it was removed or replaced in the meantime
                self._open[path] = structs.replace(before, device=device)
                surplus = before.device
            if surplus is not None:
                surplus.close()

    def end_runs(self) -> None:
        """End the run of each chained device, so that its last record gets a checkpoint."""
        for opened in self._open.values():
            if opened.chain is not None:
                opened.chain.end_run()

    def close(self) -> None:
        """Close every device."""
        self.use([])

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

    def response_lines(self, subject: Subject, outcome: Response) -> Lines:
        """Return the records of a large response, in a thread, for `response`."""
        now_ns = self._now_ns()
        styles = [opened.style for opened in list(self._open.values())]
        return {style: style.line(response_record(subject, now_ns, style, outcome)) for style in styles}

    # -- recording --

    def rejected(self, subject: Subject, error: RequestError) -> None:
        """Record a rejected request and its response.

        Raises:
            InternalError, Unavailable: as for `request`.
        """
        self.request(subject, error)
        self.response(subject, error, is_admitted=False)

    def request(self, subject: Subject, error: RequestError | None = None) -> None:
        """Record a request before it is served, or after it was rejected.

        Raises:
            InternalError: there are devices, but none has accepted the record.
            Unavailable: the list of devices is unknown.
        """
        now_ns, metrics = self._now_ns(), self.metrics
        self._write(
            lambda _path, style: style.line(
                request_record(subject, now_ns, style, error, self._hashed.get(subject.request, style))
            ),
            metrics.audit_request,
            metrics.audit_request_failure,
            subject.request.path,
        )

    def response(
        self,
        subject: Subject,
        outcome: Response | RequestError,
        *,
        is_admitted: bool = True,
        lines: Lines = MappingProxyType({}),
    ) -> None:
        """Record a response before it is sent; `lines` contains precomputed records.

        Raises:
            InternalError, Unavailable: as for `request`.
        """
        now_ns, metrics = self._now_ns(), self.metrics
        self._write(
            lambda _path, style: (
                lines.get(style)
                or style.line(response_record(subject, now_ns, style, outcome, is_admitted=is_admitted))
            ),
            metrics.audit_response,
            metrics.audit_response_failure,
            subject.request.path,
        )

    def request_lines(self, lines: Mapping[str, bytes]) -> None:
        """Do the same as `request` with another process's records, by the paths of their devices."""
        self._write(lambda path, _style: lines[path], self.metrics.audit_request, self.metrics.audit_request_failure)

    def write_response_lines(self, lines: Mapping[str, bytes]) -> None:
        """Do the same as `response` with another process's records."""

        def line(path: str, _style: Style) -> bytes:
            if path not in lines:
                raise DeviceFailed("it was declared while the request was being committed")
            return lines[path]

        self._write(line, self.metrics.audit_response, self.metrics.audit_response_failure)

    def _write(
        self, line: Callable[[str, Style], bytes], times: Summary, failures: Counter, request_path: str = ""
    ) -> None:
        if self._is_list_unknown:
            raise Unavailable(UNKNOWN_DEVICES)
        if not self._open:
            return
        began_seconds = time.perf_counter()
        has_been_taken = False
        for path in self._open:
            opened = self._opened(path)
            try:
                opened.take(line(path, opened.style) + b"\n", is_verification=request_path in VERIFICATION_PATHS)
                has_been_taken = True
            except DeviceFailed as error:
                failures.add()
                self._log_failure(path, error)
        times.observe((time.perf_counter() - began_seconds) * 1e3)
        if not has_been_taken:
            raise InternalError(NOT_RECORDED)

    def _log_failure(self, path: str, error: DeviceFailed) -> None:
        """Log a failing device, but not for every request, because the log may be on the same full disk."""
        now_seconds = self._seconds()
        if now_seconds - self._failure_logged_seconds.get(path, -LOG_SECONDS) >= LOG_SECONDS:
            self._failure_logged_seconds[path] = now_seconds
            log.error("an audit device failed", extra={"device": path, "reason": str(error)})


def open_device(
    kind: str, options: Mapping[str, str], forbidden: Sequence[Path], patience_seconds: float = PATIENCE_SECONDS
) -> Device:
    """Open a device with these options; a socket connects at its first record.

    Raises:
        InvalidRequest: an option is wrong, or the device cannot be opened.
    """
    prefix = options.get("prefix", "").encode()
    if kind == "file":
        path = destination(kind, options)
        if not path:
            raise InvalidRequest("file_path is required")
        return FileDevice(path, mode=file_mode(options), prefix=prefix, forbidden=forbidden)
    if kind == "socket":
        address = options.get("address", "")
        if not address:
            raise InvalidRequest("address is required")
        kind = options.get("socket_type") or "tcp"
        return SocketDevice(address, kind, prefix, patience_seconds, write_seconds_max(options))
    if kind == "syslog":
        return SyslogDevice(options.get("facility", "AUTH"), options.get("tag", "vault"), prefix)
    raise InvalidRequest(f'unknown backend type: "{kind}"')


def _look_at_directory(record: AuditDevice) -> None:
    with contextlib.suppress(OSError):
        os.listdir(Path(record.options.get("file_path", "")).parent)  # noqa: PTH208  (its names do not matter)


def probe(
    record: AuditDevice,
    subject: Subject,
    forbidden: Sequence[Path],
    now_ns: int,
    write_chained: Callable[[Device, bytes], None] | None = None,
) -> None:
    """Open a new device and write a test record, so that wrong options are rejected at once. It may block.

    `write_chained` writes that record for a chained device.

    Raises:
        InvalidRequest: it cannot be opened or written.
    """
    device = open_device(record.type, record.options, forbidden, patience_seconds=PROBE_SECONDS_MAX)
    try:
        style = record.style()
        line = style.line(request_record(subject, now_ns, style)) + b"\n"
        if write_chained is None:
            device.write(line)
        else:
            write_chained(device, line)
    except DeviceFailed as error:
        raise InvalidRequest(str(error)) from None
    finally:
        device.close()


def options_of(given: Mapping[str, object]) -> dict[str, str]:
    """Return a device's options as strings."""
    return {
        name: ("true" if value is True else "false" if value is False else str(value)) for name, value in given.items()
    }
