"""The fields with which Vault Enterprise changes the password of a mount's own account on a schedule. Pure.

Clients such as Terraform send these fields even when they are empty, and expect them in a read. So a configuration has them
in one of two forms:

* `ScheduleFields`, if the mount can rotate its password with `rotate-root`. `sdk/root_credentials/` applies the schedule.
* `RootRotation`, if it cannot. The fields must then be empty, which `reject_schedule` checks.
"""

from typing import Annotated, Any, Final

from msgspec import Meta, Struct

from conclave.formats.duration_fields import Seconds
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.marks import HIDDEN

SCHEDULE_FIELDS: Final = ("rotation_period", "rotation_schedule", "rotation_window", "rotation_policy")
_ONLY_EMPTY = Meta(description="Must be empty: the mount's own password is not changed on a schedule.")

type Period = Annotated[
    Seconds | None, Meta(description="Time between two rotations of the mount's own credential; 0: none.")
]
type Cron = Annotated[
    str | None,
    Meta(description="A cron schedule instead of `rotation_period`; in UTC, or in the zone after `CRON_TZ=`."),
]
type Window = Annotated[
    Seconds | None,
    Meta(description="How late a rotation of `rotation_schedule` may start; at least an hour. 0: any time."),
]
type Policy = Annotated[str | None, Meta(description="Must be empty: there are no rotation policies."), HIDDEN]
type Disabled = Annotated[bool | None, Meta(description="Whether automatic rotations are suspended.")]
type Overwrite = Annotated[
    bool | None, Meta(description="Store the credential of this request even if a rotation has replaced it.")
]


class ScheduleFields(Struct):
    """The base of the fields of a configuration with `rotate-root`."""

    rotation_period: Period = None
    rotation_schedule: Cron = None
    rotation_window: Window = None
    rotation_policy: Policy = None
    disable_automated_rotation: Disabled = None
    overwrite_rotated: Overwrite = None


def schedule_fields(sent: Struct) -> ScheduleFields:
    """Return the schedule of a write whose type declares the same fields, but need not inherit `ScheduleFields`."""
    return ScheduleFields(*(getattr(sent, name) for name in ScheduleFields.__struct_fields__))


class RootRotation(Struct):
    """The base of the fields of a configuration without `rotate-root`."""

    rotation_period: Annotated[Seconds | None, _ONLY_EMPTY, HIDDEN] = None
    rotation_schedule: Annotated[str | None, _ONLY_EMPTY, HIDDEN] = None
    rotation_window: Annotated[Seconds | None, _ONLY_EMPTY, HIDDEN] = None
    rotation_policy: Annotated[str | None, _ONLY_EMPTY, HIDDEN] = None
    disable_automated_rotation: Annotated[
        bool | None,
        Meta(description="The mount's own password is never changed on a schedule, with either value."),
        HIDDEN,
    ] = None


def reject_schedule(sent: RootRotation) -> None:
    """Check that no schedule is set.

    Raises:
        InvalidRequest: one is.
    """
    for name in SCHEDULE_FIELDS:
        if getattr(sent, name):
            raise InvalidRequest(
                f"{name} is not supported: as in Vault's community edition, the mount's own password is not changed on a "
                "schedule; change it with a job of your own"
            )


def described_rotation(*, is_disabled: bool) -> dict[str, Any]:
    """Return the fields as clients see them without a schedule."""
    return {
        "disable_automated_rotation": is_disabled,
        "rotation_period": 0,
        "rotation_policy": "",
        "rotation_schedule": "",
        "rotation_window": 0,
    }
