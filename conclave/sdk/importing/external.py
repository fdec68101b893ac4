"""What the importers of engines for external systems share: unfinished rotations, and settings that need a correction.

The *source* is the server of Vault or OpenBao whose records are imported. `ctx.note` adds a finding and its remedy to the
import's report.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from conclave.sdk.errors import RequestError
from conclave.sdk.fields.root_rotation import ScheduleFields
from conclave.sdk.formats import NANOSECONDS
from conclave.sdk.importing.importer import ImportContext
from conclave.sdk.importing.record import Record
from conclave.sdk.root_credentials.credential import RootCredential


@contextmanager
def noting_rejection(ctx: ImportContext, path: str) -> Iterator[None]:
    """Report a failed check of an object, and keep the object: it may hold the only copy of a rotated password."""
    try:
        yield
    except RequestError as error:
        text = f"it is imported, but may not work: {'; '.join(error.messages)}"
        ctx.note(path, text, "correct that before its clients use Conclave")


def import_root_schedule(ctx: ImportContext, root: RootCredential, config: Record) -> None:
    """Copy the source's schedule for a configuration that has just been stored, or report why that is impossible."""
    period = _seconds_in_either_unit(config, "rotation_period")
    window = _seconds_in_either_unit(config, "rotation_window")
    if config.text("rotation_policy"):
        ctx.note(root.path, "Conclave has no rotation_policy", "watch the alert ConclaveRotationFails")
    sent = ScheduleFields(
        rotation_period=period, rotation_schedule=config.text("rotation_schedule"), rotation_window=window
    )
    try:
        root.save(ctx, sent, is_disabled=config.flag("disable_automated_rotation"))
    except RequestError as error:
        remedy = "correct that; then write rotation_period, or rotation_schedule and rotation_window"
        ctx.note(root.path, f"it is imported without its schedule: {error}", remedy)
    # `save` may have planned a rotation, but the source may still use the credential.
    ctx.unschedule(root.schedule_task)
    if root.is_scheduled(ctx):
        text = "its rotation schedule waits, because a rotation by either server locks the other one out"
        ctx.note(root.path, text, "stop the old server; then write disable_automated_rotation=false to start it")


def _seconds_in_either_unit(config: Record, name: str) -> int:
    """Read a duration that is stored in nanoseconds or in seconds. As seconds, 10**9 would be more than 31 years."""
    stored = config.integer(name)
    is_in_nanoseconds = stored >= NANOSECONDS
    return config.seconds(name) if is_in_nanoseconds else stored


def unfinished_rotations(ctx: ImportContext, kind: str, name_field: str) -> Iterator[tuple[str, Record]]:
    """Yield the name and the data of the latest entry of a kind for each role or connection in `wal/`.

    `wal/` is the source's write-ahead log. The source writes an entry there before it sends a new password, so the external
    system may have either password. `name_field` is the field of an entry's data that names its role or connection.
    """
    latest: dict[str, tuple[int, str]] = {}  # by name: the creation time and the id of its latest entry
    for entry_id, entry in ctx.source.records("wal/"):
        with ctx.item(f"wal/{entry_id}"):
            if entry.text("type") == kind:
                name = entry.child("data").text(name_field)
                found = (entry.integer("created_at"), entry_id)
                latest[name] = max(latest.get(name, found), found)
    for name, (_, entry_id) in latest.items():
        yield name, Record(ctx.source.get(f"wal/{entry_id}") or {}).child("data")


def pending_password(rotation: Record, username: str, rotated_ns: int) -> str:
    """Return the new password of a static role's unfinished rotation; empty if the source would discard the entry.

    An entry has the time of the role's previous rotation. The source discards an entry without that time, which is from a
    failed creation of the role. It also discards one whose time is before `rotated_ns`, the role's last rotation.
    """
    since_ns = rotation.time_ns("last_vault_rotation")
    is_current = since_ns and since_ns >= rotated_ns and rotation.text("username") == username
    return rotation.text("new_password") if is_current else ""
