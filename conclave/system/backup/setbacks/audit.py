"""The audit devices that a restore changes.

A restore brings back the snapshot's devices that clients had created. Those from `audit` blocks stay as they are configured
now (`devices_after`). The restore's report names each difference as a *setback*, a change that is undone (`report.py`).

If only failing devices remain, the cluster rejects every request, even the one that would undo the restore. So the leader
tries the devices first, also in a dry run.
"""

from collections.abc import Iterator
from typing import Final

from conclave.core.audit.broker import AuditBroker, AuditDevice, AuditTable
from conclave.core.audit.monitor import RESCUE
from conclave.core.audit.trial import devices_after, is_among, why_all_fail
from conclave.core.state.view import AREA_AUDIT, StateView
from conclave.sdk.errors import InvalidRequest
from conclave.system.backup.setbacks.report import Kind, Setbacks

ALL_FAIL: Final = (
    "no audit device of the snapshot works, so the restored cluster would reject every request; nothing has changed. "
    f"{RESCUE}. The causes: {{}}"
)


def compare_devices(live: StateView, restored: StateView, setbacks: Setbacks) -> Iterator[None]:
    """Name the devices that stop recording, and those that start again.

    This is a generator because `survey.py` runs its comparisons in steps. This one needs only a single step.
    """
    present = _stored(live)
    after = devices_after(present, _stored(restored))
    for device in present:
        if not is_among(device, after):
            setbacks.add(Kind.AUDIT_DEVICES, device.path)
    for device in after:
        if not is_among(device, present):  # It was disabled after the snapshot.
            setbacks.add(Kind.DISABLED_AUDIT_DEVICES, device.path)
    yield None


async def require_working_device(broker: AuditBroker, restored: StateView, *, is_dry: bool) -> None:
    """Raise `InvalidRequest` if a restore would leave only devices that fail on this node."""
    after = devices_after(broker.devices or [], _stored(restored))
    if causes := await why_all_fail(broker, after, is_dry=is_dry):
        raise InvalidRequest(ALL_FAIL.format(causes))


def _stored(view: StateView) -> list[AuditDevice]:
    return AuditTable(view.area(AREA_AUDIT)).all()
