"""Warns before an outage: when a TLS certificate will soon expire, or a disk is almost full.

A warning is a *condition* of the node's health (`cluster/health.py`), named `certificate` or `disk_space`. Clients without a
token can read conditions, so only the log and the metrics name files. `operator diagnose` uses the same rules.

It checks the certificates that the listeners have loaded, not the files on disk. That covers the workers, too, because they
get their certificates from this process.
"""

import asyncio
import logging
import os
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from pathlib import Path
from typing import Final, NamedTuple

from cryptography import x509

from conclave.api.listener import ListenerState
from conclave.cluster.health import Check, Health
from conclave.config.schema import ServerConfig
from conclave.core.audit.broker import AuditDevice
from conclave.core.audit.file_device import DISCARD, STANDARD_STREAMS
from conclave.core.audit.options import destination
from conclave.sdk.connectors.resources import BlockingCalls
lazy from conclave.system.lifecycle.tls.renewal import ManagedCertificate

log = logging.getLogger(__name__)

CHECK_SECONDS: Final = 10.0
EXPIRY_NOTICE: Final = timedelta(days=30)
LAST_PART: Final = 0.15
"""A warning starts when only this share of a certificate's lifetime, or of a disk, is left. A certificate gets at most
`EXPIRY_NOTICE`. cert-manager renews when a third is left, so a certificate that it renews in time causes no warning."""
LOW_BYTES_MIN: Final = 32 << 20
LOW_BYTES_MAX: Final = 4 << 30
"""The bounds of that share of a disk: the log grows in steps, and large disks are often nearly full without harm."""
RECOVERY_FACTOR: Final = 1.1
"""A warning ends only this far above the limit, so that it does not flap."""


class _InUse(NamedTuple):
    """A certificate that a listener uses."""

    setting: str  # the listener's setting that names the file, such as "tls_cert_file"
    file: str
    certificate: x509.Certificate


class EarlyWarnings:
    """Watches the certificates and the disks of one server, sealed or not.

    Attributes:
        expiries: the first expiry in each TLS file, in Unix seconds.
        free_bytes: for each of the `written_paths`.
        managed: the certificate that the node renews itself, if any; the caller sets it.
    """

    def __init__(
        self, health: Health, listeners: Callable[[], Sequence[ListenerState]], paths: Callable[[], dict[str, str]]
    ) -> None:
        self.expiries: dict[str, float] = {}
        self.free_bytes: dict[str, float] = {}
        self.managed: ManagedCertificate | None = None
        self._health = health
        self._listeners = listeners
        self._paths = paths  # returns the current `written_paths`
        self._low: set[str] = set()  # the paths whose disk is almost full
        self._measuring: set[str] = set()  # the paths whose `statvfs` has not returned yet
        self._threads = BlockingCalls()

    async def run(self) -> None:
        """Check until cancelled. A hung disk holds one thread for each of its paths, and delays nothing else."""
        async with asyncio.TaskGroup() as tasks:
            while True:
                self.check_certificates()
                self._report_disks()
                for path in self._paths().keys() - self._measuring:
                    self._measuring.add(path)
                    tasks.create_task(self._measure(path))
                await asyncio.sleep(CHECK_SECONDS)

    def check_certificates(self) -> None:
        """Update `expiries` and the condition. Of the certificates with a problem, it names the one that expires first."""
        now = datetime.now(UTC)
        by_expiry = sorted(self._in_use(), key=lambda each: each.certificate.not_valid_after_utc)
        self.expiries = {}
        message = path = ""
        for each in by_expiry:
            self.expiries.setdefault(each.file, each.certificate.not_valid_after_utc.timestamp())
            warning = self._warning_about(each, now)
            if warning and not message:
                message = warning
                path = each.file
        self._report(Check.CERTIFICATE, message, path)

    def _warning_about(self, used: _InUse, now: datetime) -> str:
        """Return the problem of a certificate, with advice; empty if it has none."""
        certificate = used.certificate
        lifetime = certificate.not_valid_after_utc - certificate.not_valid_before_utc
        notice = min(EXPIRY_NOTICE, lifetime * LAST_PART)
        managed = self.managed if self.managed and self.managed.path == Path(used.file) else None
        problem = validity_problem(certificate, now, notice)
        if managed and not problem:
            problem = managed.problem
        if not problem:
            return ""
        named = f"the certificate {certificate.subject.rfc4514_string()!r} in {used.setting}"
        advice = managed.advice if managed else "replace it, and reload the server (SIGHUP)"
        return f"{named} {problem}; {advice}"

    def _in_use(self) -> Iterator[_InUse]:
        for settings, files in self._listeners():
            tls = settings.tls
            if tls and files:
                for each in _parsed(files.certificates):
                    yield _InUse("tls_cert_file", tls.cert_file, each)
                for each in _parsed(files.client_authorities, skips_renewed=True):
                    yield _InUse("tls_client_ca_file", tls.client_ca_file, each)

    async def _measure(self, path: str) -> None:
        try:
            disk = await self._threads.run(path, lambda: os.statvfs(nearest_existing(Path(path))))
        except OSError, ValueError:  # The part that writes there reports such a fault.
            return
        finally:
            self._measuring.remove(path)
        if not disk.f_blocks:  # Pipes and some network file systems have no size.
            return
        self.free_bytes[path] = disk.f_bavail * disk.f_frsize
        limit_bytes = low_bytes(disk.f_blocks * disk.f_frsize)
        if path in self._low:
            limit_bytes *= RECOVERY_FACTOR
        if self.free_bytes[path] < limit_bytes:
            self._low.add(path)
        else:
            self._low.discard(path)
        self._report_disks()

    def _report_disks(self) -> None:
        paths = self._paths()
        self.free_bytes = {path: free for path, free in self.free_bytes.items() if path in paths}
        self._low &= paths.keys()
        uses = " and ".join(sorted({paths[path] for path in self._low}))
        message = f"the disk for {uses} is almost full; free some space, or enlarge it" if uses else ""
        self._report(Check.DISK_SPACE, message, ", ".join(sorted(self._low)))

    def _report(self, check: Check, message: str, path: str) -> None:
        """Set a condition, or clear it with an empty message. A message is logged only when it is new."""
        if message not in ("", self._health.message(check)):
            log.warning("this node needs attention", extra={"reason": message, "path": path})
        self._health.report(check, message)


def validity_problem(certificate: x509.Certificate, now: datetime, notice: timedelta) -> str:
    """Return why a certificate is invalid now, or will be within `notice`; otherwise ""."""
    start = certificate.not_valid_before_utc
    end = certificate.not_valid_after_utc
    if end < now:
        return f"has expired on {end:%Y-%m-%d %H:%M} UTC"
    if now < start:
        return f"is not valid before {start:%Y-%m-%d %H:%M} UTC; check the clock"
    return f"expires soon, on {end:%Y-%m-%d %H:%M} UTC" if end < now + notice else ""


@lru_cache(maxsize=32)
def _parsed(pem: str, *, skips_renewed: bool = False) -> Sequence[x509.Certificate]:
    """Return the certificates of a file.

    A file of CAs may have an old certificate beside its renewal. With `skips_renewed`, only the one that expires last is
    returned for each subject.
    """
    try:
        found = sorted(x509.load_pem_x509_certificates(pem.encode()), key=lambda each: each.not_valid_after_utc)
        newest = {each.subject: each for each in found}
    except ValueError, x509.InvalidVersion:  # There are none, or only OpenSSL accepts them.
        return []
    return list(newest.values()) if skips_renewed else found


def low_bytes(total_bytes: int) -> float:
    """Return the free space below which a disk is almost full."""
    return min(max(total_bytes * LAST_PART, LOW_BYTES_MIN), LOW_BYTES_MAX)


def written_paths(config: ServerConfig, data: Path | None, devices: Sequence[AuditDevice] = ()) -> dict[str, str]:
    """Return the paths where a node's files grow, each with its use. Without `devices`, those of the configuration count."""
    audit_devices = devices or config.audit
    files = [destination(each.type, each.options) for each in audit_devices if each.type == "file"]
    paths = {file: "the audit log" for file in files if file not in (*STANDARD_STREAMS, DISCARD, os.devnull)}
    paths |= dict.fromkeys((config.snapshots.path, *config.snapshots.allowed_paths), "the snapshots")
    if data is not None:
        paths[str(data)] = "the data directory"
    return {path: use for path, use in paths.items() if path}


def nearest_existing(path: Path) -> Path:
    """Return a path, or the deepest part of it that this user can see."""
    whole = path.absolute()
    return next(each for each in (whole, *whole.parents) if os.access(each, os.F_OK))
