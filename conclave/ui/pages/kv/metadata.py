"""The metadata of a versioned secret: its page, and the editor of custom metadata and settings.

A token may have the right to change metadata without the right to read it. `Secret.metadata` is then empty, as for a missing
secret, so the editor must also work without the saved values.
"""

from collections import Counter
from collections.abc import Mapping
from typing import Any, Final

from starlette.responses import Response

from conclave.formats.text import clean_value
from conclave.sdk.errors import NotFound
from conclave.ui.client import Denied
from conclave.ui.context import PageContext
from conclave.ui.forms import Form
from conclave.ui.pages.kv.draft import Row, key_problem
from conclave.ui.pages.kv.folders import folder_page
from conclave.ui.pages.kv.rules import is_only_folder
from conclave.ui.pages.kv.store import VERSIONED, Secret, is_folder, open_secret, version_in
from conclave.ui.pages.kv.values import patch_between
from conclave.ui.routing import action, page

_SETTINGS: Final = (
    "owner",
    "expire_time",
    "rotation_period",
    "max_versions",
    "delete_version_after",
    "cas_required",
    "metadata_cas_required",
)


@page("metadata/{name...}", engine=VERSIONED)
async def show_metadata(ctx: PageContext, name: str) -> Response:
    if is_folder(name):
        return await folder_page(ctx, name)
    secret = await open_secret(ctx, name)
    # The open page is updated when the secret changes.
    secret.store.follow(name)
    may_read = secret.may.read_metadata  # This is taken first, because a denial in `metadata` clears the right.
    metadata = await secret.metadata()
    if not metadata and await is_only_folder(secret):
        return ctx.redirect(secret.store.url(f"{name}/"))
    # Without metadata, only a token that may edit but not read gets the page. Any other gets an error page.
    if not metadata and (may_read or not _may_edit(secret)):
        # Unlike `secret.metadata`, this read raises, and its error tells whether the secret or a policy's rule is missing.
        metadata = await ctx.api.read(secret.path("metadata"))
    return ctx.render("kv/metadata.html", secret=secret, metadata=metadata, can_edit=_may_edit(secret))


def _may_edit(secret: Secret) -> bool:
    return secret.may.update_metadata or secret.may.patch_metadata


@page("metadata/{name...}", view="edit", engine=VERSIONED)
async def edit_metadata(ctx: PageContext, name: str) -> Response:
    secret = await open_secret(ctx, name)
    if not _may_edit(secret):
        raise Denied("update", secret.path("metadata"), ctx.namespace)
    saved = await secret.metadata()
    rows = [Row(key, text=text) for key, text in (saved.get("custom_metadata") or {}).items()]
    return _render(secret, _form(secret, saved), rows, saved)


@action("metadata/{name...}", "save-metadata", engine=VERSIONED)
async def save_metadata(ctx: PageContext, name: str) -> Response:
    secret = await open_secret(ctx, name)
    saved = await secret.metadata()
    form = _form(secret, saved)
    saved_custom = saved.get("custom_metadata") or {}
    rows = _rows_in(ctx, saved_custom)
    values = form.take(ctx)
    # The form has the version that the editor has shown. If that is outdated, somebody else has saved meanwhile.
    if saved and saved["current_metadata_version"] != version_in(ctx.form):
        return _render(secret, form, rows, saved, status=409)
    # `values` is None if a setting is invalid.
    if values is None or any(row.key_error or row.value_error for row in rows):
        return _render(secret, form, rows, saved, status=max(400, form.status))
    custom = {row.key: row.text for row in rows}
    # A write replaces all custom metadata. Without the saved metadata, it would drop keys that the form has not shown, so a
    # patch is preferred then.
    can_replace = bool(saved) and secret.may.update_metadata
    is_patch = secret.may.patch_metadata and not can_replace
    if saved:
        values["metadata_cas"] = saved["current_metadata_version"]
    if saved or custom:
        values["custom_metadata"] = patch_between(saved_custom, custom) if is_patch else custom
    reply = await form.send(ctx, secret.path("metadata"), values, "PATCH" if is_patch else "POST")
    if reply is None:
        return _render(secret, form, rows, saved, status=form.status)
    # A patch of a missing secret responds with this status, and raises no error.
    if reply.status == 404:
        raise NotFound("there is no such secret")
    return ctx.redirect(secret.url("metadata"), "The metadata is saved.", reply.warnings)


def _form(secret: Secret, saved: Mapping[str, Any]) -> Form:
    without = ("custom_metadata", "generate", "metadata_cas")
    return Form.of(secret.store.mount, f"metadata/{secret.name}", without=without, first=_SETTINGS, saved=saved)


def _rows_in(ctx: PageContext, stored: Mapping[str, str]) -> list[Row]:
    pairs = zip(ctx.form.getlist("key"), ctx.form.getlist("value"), strict=False)
    rows = []
    for key, text in pairs:
        if key or text:
            is_unchanged = text == stored.get(key)
            rows.append(Row(key, text=text if is_unchanged else clean_value(text)))
    counts = Counter(row.key for row in rows)
    for row in rows:
        row.key_error = key_problem(row.key, counts[row.key], is_stored=row.key in stored)
        row.value_error = "" if row.text else "type a value, or remove this row"
    return rows


def _render(secret: Secret, form: Form, rows: list[Row], saved: Mapping[str, Any], status: int = 200) -> Response:
    values = {"form": form, "rows": rows, "saved": saved, "blank": Row(), "has_conflict": status == 409}
    return secret.store.ctx.render("kv/metadata_editor.html", status=status, secret=secret, **values)
