"""The fields with which Vault Enterprise changes the password of a mount's own account on a schedule. Pure.

Clients such as Terraform send them empty, and expect them in a read. A schedule is rejected, as by Vault's community edition.
"""

from typing import Annotated, Any, Final

from msgspec import Meta, Struct

from conclave.formats.duration_fields import Seconds
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.marks import HIDDEN

SCHEDULE_FIELDS: Final = ("rotation_period", "rotation_schedule", "rotation_window", "rotation_policy")
_ONLY_EMPTY = Meta(description="Must be empty: the mount's own password is not changed on a schedule.")


class RootRotation(Struct):
    """The base of a configuration's fields."""

    rotation_period: Annotated[Seconds | None, _ONLY_EMPTY, HIDDEN] = None
    rotation_schedule: Annotated[str | None, _ONLY_EMPTY, HIDDEN] = None
    rotation_window: Annotated[Seconds | None, _ONLY_EMPTY, HIDDEN] = None
    rotation_policy: Annotated[str | None, _ONLY_EMPTY, HIDDEN] = None
    disable_automated_rotation: Annotated[
        bool | None,
        Meta(description="The mount's own password is never changed on a schedule, whatever this says."),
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
    """Return the fields as clients see them."""
    return {
        "disable_automated_rotation": is_disabled,
        "rotation_period": 0,
        "rotation_policy": "",
        "rotation_schedule": "",
        "rotation_window": 0,
    }
