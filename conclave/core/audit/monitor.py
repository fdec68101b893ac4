"""Tracks which audit devices of a node fail, and reports that as the node's health. Pure but for its log.

The broker (`broker.py`) regularly runs a *check* of each device, which tests whether a record could be written. A device
fails if it rejects a check or a record of ordinary size. It resumes only after a successful check, because a nearly full disk
still accepts some records.

Failures that a client can cause do not count: a large record, or a burst of records with which the program that reads from
the device cannot keep up (`DeviceBusy`).
"""

import logging
import math
from collections.abc import Collection
from typing import Final

from conclave.cluster.health import Check, Health
from conclave.core.audit.devices import DeviceBusy, DeviceFailed

log = logging.getLogger(__name__)

ORDINARY_BYTES_MAX: Final = 32 << 10
"""Every working device accepts a record of this size: it is half of a UDP datagram."""
LOG_SECONDS: Final = 10.0
"""How often a failing device is logged; the server's log may be on the same full disk."""
HOLD_SECONDS_MIN: Final = 1.0
HOLD_SECONDS_MAX: Final = 16.0
"""Limits of the *hold*: the time from the start of a failure during which a successful check does not end it. If a device
fails again within `HOLD_SECONDS_MAX` after it has resumed, its hold doubles. Otherwise the hold is `HOLD_SECONDS_MIN`."""
RESCUE: Final = (
    'Repair a device, or add an audit block with a new name, such as `audit "file" "rescue"`, to the configuration of '
    "each node, and send SIGHUP"
)
ALL_FAIL: Final = f"no audit device can write, so this node rejects requests; its log has the reason. {RESCUE}"
SOME_FAIL: Final = "an audit device cannot write, and misses records; this node's log has the reason"


class DeviceMonitor:
    """The health of one device. Times are seconds that never go back.

    Attributes:
        failed_seconds: when its last failure began.
    """

    def __init__(self, path: str) -> None:
        self.is_failing = False
        self.failed_seconds = self._resumed_seconds = self._logged_seconds = -math.inf
        self._path = path
        self._hold_seconds = HOLD_SECONDS_MIN

    def failed(self, error: DeviceFailed, now_seconds: float, record_bytes: int = 0) -> None:
        """Note a rejected record or check."""
        client_can_cause = isinstance(error, DeviceBusy) or record_bytes > ORDINARY_BYTES_MAX
        if not self.is_failing and not client_can_cause:
            is_repeated = now_seconds - self._resumed_seconds < HOLD_SECONDS_MAX
            self._hold_seconds = min(2 * self._hold_seconds, HOLD_SECONDS_MAX) if is_repeated else HOLD_SECONDS_MIN
            self.is_failing = True
            self.failed_seconds = now_seconds
            self._logged_seconds = -math.inf  # A new failure is logged at once.
        if now_seconds - self._logged_seconds >= LOG_SECONDS:
            self._logged_seconds = now_seconds
            log.error("an audit device failed", extra={"device": self._path, "reason": str(error)})

    def passed(self, now_seconds: float) -> None:
        """Note a successful check."""
        if self.is_failing and now_seconds - self.failed_seconds >= self._hold_seconds:
            self.is_failing = False
            self._resumed_seconds = now_seconds
            log.info("an audit device works again", extra={"device": self._path})


def outage_start(monitors: Collection[DeviceMonitor]) -> float | None:
    """Return since when all devices of a node fail; None if one works, or if there is none."""
    if not all(each.is_failing for each in monitors):
        return None
    return max((each.failed_seconds for each in monitors), default=None)


def report(monitors: Collection[DeviceMonitor], health: Health) -> None:
    """Tell the node's `Health` whether all of its devices fail, or only some. An empty message clears a fault."""
    is_outage = outage_start(monitors) is not None
    health.report(Check.AUDIT, ALL_FAIL if is_outage else "")
    is_partial_failure = not is_outage and any(each.is_failing for each in monitors)
    health.report(Check.AUDIT_DEVICE, SOME_FAIL if is_partial_failure else "")
