"""The audit devices that a restore changes.

If only failing devices remain, the cluster rejects every request, even the one that would undo the restore. So the leader
opens them first. A dry run only names them, because opening a file creates it.
"""

import asyncio
import contextlib
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from conclave.core.audit.broker import PROBE_SECONDS_MAX, AuditBroker, AuditDevice, AuditTable, open_device
from conclave.core.audit.devices import Device, DeviceBusy, DeviceFailed
from conclave.core.state.view import AREA_AUDIT, StateView
from conclave.sdk.errors import InvalidRequest
from conclave.system.backup.setbacks.report import Kind, Setbacks

POLL_SECONDS: Final = 0.02
ALL_FAIL: Final = (
    "no audit device of the snapshot works, so the restored cluster would reject every request; nothing has changed. "
    "Repair one, or add an audit block with another path to the configuration of each node. The causes: {}"
)


def devices_after(present: Sequence[AuditDevice], past: Sequence[AuditDevice]) -> list[AuditDevice]:
    """Return the devices after a restore, when the leader has applied its `audit` blocks again."""
    created = {each.path: each for each in past if not each.is_declared}
    return [*created.values(), *(each for each in present if each.is_declared and each.path not in created)]


def compare_devices(live: StateView, restored: StateView, setbacks: Setbacks) -> Iterator[None]:
    """Name the devices that stop recording, and those that start again."""
    present = _stored(live)
    after = devices_after(present, _stored(restored))
    for kind, having, lacking in ((Kind.AUDIT_DEVICES, present, after), (Kind.DISABLED_AUDIT_DEVICES, after, present)):
        for device in having:
            if not _is_among(device, lacking):
                setbacks.add(kind, device.path)
    yield None


async def require_working_device(broker: AuditBroker, restored: StateView) -> None:
    """Raise `InvalidRequest` if a restore would leave only devices that fail on this node."""
    present, failing = broker.devices or [], broker.failing
    after = devices_after(present, _stored(restored))
    if after and not any(_is_among(each, present) and not _is_among(each, failing) for each in after):
        await asyncio.to_thread(_open_any, after, failing, broker.forbidden)


def _open_any(devices: Sequence[AuditDevice], failing: Sequence[AuditDevice], forbidden: Sequence[Path]) -> None:
    causes = []
    for each in devices:
        if _is_among(each, failing):  # It may still open: a stalled collector accepts connections.
            causes.append(f"{each.path}: it is failing; the node's log has the reason")
            continue
        try:
            with contextlib.closing(open_device(each.type, each.options, forbidden)) as device:
                _check(device)
        except (DeviceFailed, InvalidRequest) as error:
            causes.append(f"{each.path}: {error}")
        else:
            return
    raise InvalidRequest(ALL_FAIL.format("; ".join(causes)))


def _check(device: Device) -> None:
    """Wait while a socket connects. A test record would break the chain of a log."""
    until = time.monotonic() + PROBE_SECONDS_MAX
    while time.monotonic() < until:
        with contextlib.suppress(DeviceBusy):
            device.check(has_failed=False)
            return
        time.sleep(POLL_SECONDS)
    device.check(has_failed=False)


def _stored(view: StateView) -> list[AuditDevice]:
    return AuditTable(view.area(AREA_AUDIT)).all()


def _is_among(device: AuditDevice, others: Sequence[AuditDevice]) -> bool:
    return any((each.type, each.options) == (device.type, device.options) for each in others)
