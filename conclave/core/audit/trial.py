"""Tries a new list of audit devices before it replaces the present one, as at a restore or a change of the configuration.

If only failing devices remained, the node would reject every request. So at least one device of the list must work.

A *declared* device comes from an `audit` block of the configuration. Clients create the others through the API.
"""

import asyncio
import contextlib
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from conclave.core.audit.broker import PROBE_SECONDS_MAX, AuditBroker, AuditDevice, open_device
from conclave.core.audit.devices import Device, DeviceBusy, DeviceFailed
from conclave.core.audit.file_device import check_file
from conclave.core.audit.options import destination
from conclave.sdk.errors import InvalidRequest

POLL_SECONDS: Final = 0.02


def devices_after(configured: Sequence[AuditDevice], stored: Sequence[AuditDevice]) -> list[AuditDevice]:
    """Return what `stored` will be once the leader has applied its `audit` blocks.

    The devices of clients stay. The declared ones are replaced by the declared ones in `configured`, except at a path that
    a client's device has.
    """
    created_by_clients = {each.path: each for each in stored if not each.is_declared}
    declared = [each for each in configured if each.is_declared and each.path not in created_by_clients]
    return [*created_by_clients.values(), *declared]


def is_among(device: AuditDevice, others: Sequence[AuditDevice]) -> bool:
    """Tell whether one of `others` has the same type and options, at whatever path."""
    return any((each.type, each.options) == (device.type, device.options) for each in others)


async def why_all_fail(broker: AuditBroker, devices: Sequence[AuditDevice], *, is_dry: bool = False) -> str:
    """Return why each device fails; an empty string if one works on this node, or if the list is empty.

    It writes no record. With `is_dry`, it creates no file either, and so cannot notice a full disk.
    """
    present = broker.devices or []
    failing = broker.failing
    has_working_device = any(is_among(each, present) and not is_among(each, failing) for each in devices)
    if not devices or has_working_device:
        return ""
    return await asyncio.to_thread(_open_any, devices, failing, broker.forbidden, is_dry=is_dry)


def _open_any(
    devices: Sequence[AuditDevice], failing: Sequence[AuditDevice], forbidden: Sequence[Path], *, is_dry: bool = False
) -> str:
    # Returns an empty string as soon as one device works, and otherwise the causes of all. `forbidden` are the directories
    # in which audit logs are not allowed.
    causes = []
    for each in devices:
        if is_among(each, failing):  # It may still open: a stalled collector accepts connections.
            causes.append(f"{each.path}: it is failing; the node's log has the reason")
            continue
        try:
            with contextlib.closing(open_device(each.type, each.options, forbidden)) as device:
                if is_dry and each.type == "file":
                    check_file(destination(each.type, each.options), forbidden)
                else:
                    _check(device)
        except (DeviceFailed, InvalidRequest) as error:
            causes.append(f"{each.path}: {error}")
        else:
            return ""
    return "; ".join(causes)


def _check(device: Device) -> None:
    # This writes no test record, because that would break the hash chain of a log. A device is busy while its socket
    # connects, so the check is repeated. If it is still busy at the end, the last call raises that as its failure.
    until = time.monotonic() + PROBE_SECONDS_MAX
    while time.monotonic() < until:
        with contextlib.suppress(DeviceBusy):
            device.check(has_failed=False)
            return
        time.sleep(POLL_SECONDS)  # This runs in a thread, so no request waits.
    device.check(has_failed=False)
