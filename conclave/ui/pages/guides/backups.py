"""The guide that sets up backups. It creates an *archive*: a continuous backup of the cluster, in a bucket or a directory.

The first page asks for the kind of place. The second asks for its address and the days to keep. Its form is the one that the
API declares for an archive's settings, with the important fields first and in simpler words. An archive takes a full snapshot
(a *base*) every `interval`, and keeps `retain` of them; the guide computes both from the days.

`restore_trial.py` has the last step.
"""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from msgspec import structs
from starlette.responses import Response

from conclave.formats.retention import schedule_for
from conclave.formats.timestamps import SECONDS_OF_A_DAY
from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied
from conclave.sdk.fields.descriptions import Field
from conclave.ui.client import Denied, Reply
from conclave.ui.context import PageContext
from conclave.ui.forms import Form
from conclave.ui.navigation import ARCHIVES, BACKUPS_PATH, NEW_ARCHIVE
from conclave.ui.pages.engines.items import checked_name
from conclave.ui.pages.guides.restore_trial import require_root, show_archive
from conclave.ui.routing import action, page

DAYS_MAX: Final = 3650
_FIRST_NAME: Final = NEW_ARCHIVE.removeprefix(ARCHIVES)


class Question(NamedTuple):
    """A field that the form shows first. An empty `label` or `hint` keeps the text that the API declares."""

    label: str = ""
    hint: str = ""
    is_required: bool = False


class Place(NamedTuple):
    """A kind of place for an archive. `questions` and the prefilled values in `proposed` are by the API's field names."""

    title: str
    summary: str
    icon: str
    storage_type: str
    questions: Mapping[str, Question]
    proposed: Mapping[str, Any] = {}


_BUCKET: Final = {
    "aws_s3_bucket": Question(is_required=True),
    "path_prefix": Question("Folder in the bucket", "Each cluster needs its own."),
    "aws_s3_region": Question(),
    "aws_access_key_id": Question(),
    "aws_secret_access_key": Question(),
}
_ENDPOINT: Final = Question(is_required=True)
_DIRECTORY: Final = Question(
    "Directory",
    'All nodes must share it, and allow it in their configuration: `snapshots { allowed_paths = ["/mnt/backups"] }`.',
    is_required=True,
)
PLACES: Final = {
    "aws": Place("Amazon S3", "A bucket at AWS.", "cloud", "aws-s3", _BUCKET, {"path_prefix": "vault"}),
    "s3": Place(
        "Another S3 service",
        "A bucket at another provider, or on your own server.",
        "database",
        "aws-s3",
        {"aws_s3_endpoint": _ENDPOINT, **_BUCKET},
        {"path_prefix": "vault", "aws_s3_force_path_style": True},
    ),
    "directory": Place(
        "A shared directory", "A file system that all nodes mount.", "folder", "local", {"path_prefix": _DIRECTORY}
    ),
}
_IN_EACH_PLACE: Final = {
    "days": Question(
        "Days to keep",
        "You can restore any time within these days. New backups then replace the oldest, one by one.",
        is_required=True,
    ),
    "append_only": Question(
        "Append-only",
        "Conclave deletes nothing, so its credentials need no right to delete. "
        "You remove old backups yourself, such as with a lifecycle rule; the next step says when.",
    ),
    "name": Question("Name", "Pages, commands and alerts call the archive by this name.", is_required=True),
}


@page(ARCHIVES.removesuffix("/"), view="new")
async def new_archive(ctx: PageContext) -> Response:
    """Redirect from the generated form for a new archive to this guide.

    With the defaults of that form, an archive could restore no time before its newest base.
    """
    return ctx.redirect(ctx.url(BACKUPS_PATH))


@page(BACKUPS_PATH)
@action(BACKUPS_PATH, "create")
async def set_up(ctx: PageContext) -> Response:
    require_root(ctx)  # the root namespace
    names = await _names(ctx)
    if "place" not in ctx.query:
        return ctx.render("guides/backup_places.html", places=PLACES, names=names)
    place = PLACES.get(ctx.query["place"])
    if place is None:
        raise NotFound("there is no such kind of place")
    form = _form(ctx, place, names or [])
    values = form.take(ctx) if ctx.is_post else None
    if values is not None:
        reply = await _create(ctx, place, form, values)
        if reply:  # Show the archive at once, because a redirect would shorten the warnings.
            return await show_archive(ctx, values["name"], warnings=reply.warnings, is_new=True)
    return ctx.render("guides/backup_form.html", status=form.status, place=place, form=form)


async def _names(ctx: PageContext) -> list[str] | None:
    """Return the names of the archives; None if the token may not list them."""
    if not (await ctx.api.permissions([ARCHIVES])).allows_with_sudo(ARCHIVES, "list"):
        return None
    try:
        return (await ctx.api.listing(ARCHIVES)).names
    except PermissionDenied:
        return None


def _form(ctx: PageContext, place: Place, taken: list[str]) -> Form:
    """Ask the place's questions first, and fold away the other settings that apply to it."""
    # The subject is the page's mount, sys/. A token does not see that mount unless it has a rule for a path in it.
    if ctx.subject is None:
        raise Denied("update", NEW_ARCHIVE, "")
    declared = Form.of(
        ctx.subject,
        NEW_ARCHIVE.removeprefix(ctx.subject.path),
        extra=[Field("days"), Field("name")],
        without=["storage_type", "interval", "retain", "keep_existing"],
    )
    questions = {**place.questions, **_IN_EACH_PLACE}
    prefix_of_other_storage = "aws_" if place.storage_type == "local" else "local_"
    fields = [
        _worded(control.field, questions.get(name))
        for name, control in declared.controls.items()
        if not name.startswith(prefix_of_other_storage)
    ]
    return Form(fields, first=list(questions), proposed={**place.proposed, "days": 7, "name": _unused_name(taken)})


def _unused_name(taken: list[str]) -> str:
    name = _FIRST_NAME
    number = 1
    while name in taken:
        number += 1
        name = f"{_FIRST_NAME}-{number}"
    return name


def _worded(field: Field, question: Question | None) -> Field:
    if question is None:
        return field
    label = question.label or field.label
    hint = question.hint or field.description
    return structs.replace(field, label=label, description=hint, is_required=question.is_required)


async def _create(ctx: PageContext, place: Place, form: Form, values: Mapping[str, Any]) -> Reply | None:
    """Write the settings, which tries the place; None if the form has an error."""
    # `keep_existing` raises `retain` to the number of bases that the place already has, so that this write deletes none.
    fields = {**values, "storage_type": place.storage_type, "keep_existing": True}
    days = fields.pop("days")
    is_short_number = days.isascii() and days.isdigit() and len(days) < 10  # `int` raises for thousands of digits.
    if not is_short_number or not 1 <= int(days) <= DAYS_MAX:
        form.reject(InvalidRequest(f"enter a whole number from 1 to {DAYS_MAX}"), "days")
        return None
    try:
        name = checked_name(fields.pop("name"))
    except InvalidRequest as error:
        form.reject(error, "name")
        return None
    if not form.is_unused("name", "archive", exists=await _exists(ctx, name)):
        return None
    fields["interval"], fields["retain"] = schedule_for(int(days) * SECONDS_OF_A_DAY)
    return await form.send(ctx, ARCHIVES + name, fields)


async def _exists(ctx: PageContext, name: str) -> bool | None:
    """Tell whether an archive has this name; None if the token may neither read it nor list the archives."""
    try:
        return bool(await ctx.api.read(ARCHIVES + name))
    except NotFound:
        return False
    except PermissionDenied:
        names = await _names(ctx)
        return None if names is None else name in names
