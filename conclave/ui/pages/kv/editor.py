"""The pages and actions that create and edit a secret.

Each request rebuilds an `Editor` from the submitted form (`form.py`). Its *draft* is the edited content, and the draft's
`base` has a fingerprint of each value that the edit began with. The fingerprints show which keys others have changed
meanwhile (`draft.py`). A `Snapshot` is the stored secret, as far as the token may know it; its state is "unknown" if the
token cannot even tell whether the secret exists (`store.py`).

A save never overwrites a change that the person has not seen, and a repeated save writes once. With versions, check-and-set
guarantees that. Without them, the secret is compared just before the write, which leaves a gap of milliseconds.
"""

from collections.abc import Mapping
from typing import Any, Final

from starlette.responses import Response

from conclave.api.protocol.envelope import STATUS
from conclave.formats.text import clean_value
from conclave.sdk.errors import InvalidRequest, TooLarge, kind_of
from conclave.ui import filters
from conclave.ui.client import Denied, Reply
from conclave.ui.context import PageContext
from conclave.ui.pages.kv.form import ROWS_MAX, Editor, start_in
from conclave.ui.pages.kv.places import name_problem
from conclave.ui.pages.kv.store import Outdated, Secret, Snapshot, Store, open_secret, secret_action, secret_page
from conclave.ui.pages.kv.values import canonical

_NOTHING: Final = Snapshot("missing", version=0)
_NO_KEYS: Final = "a secret needs at least one key"


@secret_page("new")
async def new_secret(ctx: PageContext, name: str) -> Response:
    """Show the empty editor; the address has the beginning of the name."""
    editor = Editor.opened(Store(ctx), None, _NOTHING)
    editor.name = name
    return editor.render()


@secret_page("edit")
async def edit_secret(ctx: PageContext, name: str) -> Response:
    secret = await open_secret(ctx, name)
    if not (secret.may.update or secret.may.patch):
        raise Denied("update", secret.path(), ctx.namespace)
    return Editor.opened(secret.store, secret, await _current(secret)).render()


async def _current(secret: Secret | None) -> Snapshot:
    """Return the state that an edit applies to. A token that can only replace the secret cannot keep any key."""
    if secret is None:
        return _NOTHING
    snapshot = await secret.look()
    return snapshot if secret.may.read or secret.may.patch else snapshot._replace(data={})


async def _submitted(ctx: PageContext, name: str) -> Editor:
    start = start_in(ctx)
    return Editor.submitted(Store(ctx), None if start.is_new else await open_secret(ctx, name), start)


@secret_action("import")
async def import_dotenv(ctx: PageContext, name: str) -> Response:
    editor = await _submitted(ctx, name)  # Reading the form adds the values of its .env file to the rows.
    return editor.render(400 if editor.errors else 200)


@secret_action("as-rows")
async def edit_as_rows(ctx: PageContext, name: str) -> Response:
    editor = await _submitted(ctx, name)
    if len(editor.draft.rows) > ROWS_MAX:
        editor.errors["json"] = f"a secret with more than {ROWS_MAX} keys is edited as JSON"
    if editor.errors:
        return editor.render(400)
    editor.mode = "rows"
    editor.draft.mask_untouched()
    return editor.render()


@secret_action("as-json")
async def edit_as_json(ctx: PageContext, name: str) -> Response:
    editor = await _submitted(ctx, name)
    if editor.errors:
        return editor.render(400)
    # The JSON reveals the stored values, if the secret had any. So this needs `read` instead of `_current`: reports count
    # `read` as a use of the secret, and its denial names the rule that the token lacks.
    if editor.secret and editor.draft.base:
        current = await editor.secret.read()
    else:
        current = await _current(editor.secret)
    if editor.mode == "closed":
        # The secret has too many keys for rows, so the form had no content. The edit begins now.
        editor = Editor.opened(editor.store, editor.secret, current)
    if editor.secret and _has_conflict(editor, editor.secret, current):
        return await _conflict(editor, editor.secret, current)
    return editor.render(200 if editor.show_as_json(current.data) else 400)


@secret_action("save")
async def save(ctx: PageContext, name: str) -> Response:
    editor = await _submitted(ctx, name)
    if editor.errors:
        return editor.render(400)
    if editor.dotenv_warnings:
        # The error under "" is that of the whole form.
        editor.errors[""] = "not saved yet: check the values from the .env file, and save again"
        return editor.render(400)
    try:
        if editor.secret is None:
            return await _create(editor)
        return await _update(editor, editor.secret)
    except (InvalidRequest, TooLarge) as error:
        editor.errors[""] = filters.message(error)
        return editor.render(STATUS[kind_of(error)])


# -- a new secret --


async def _create(editor: Editor) -> Response:
    name = clean_value(editor.name).lstrip("/")
    data = _data(editor, {})
    if problem := name_problem(name):
        editor.errors["name"] = problem
    if data is None or editor.errors:
        return editor.render(400)
    secret = await editor.store.secret(name)
    existing = await secret.look()
    if existing.state == "live" and editor.draft.is_saved(existing.data):
        return editor.store.ctx.redirect(secret.url(), "This secret is already saved.")
    if existing.state not in ("missing", "unknown"):
        return _taken(editor, secret, existing)
    if existing.state == "unknown" and not editor.store.is_versioned:
        # Without check-and-set, only the folder's list can show that the write would replace a secret.
        is_listed = await secret.is_listed()
        if is_listed:
            return _taken(editor, secret, existing)
        # Without the list, the person must confirm the write with the checkbox "overwrite". A token that may not update
        # needs no confirmation: the API denies its write if the secret exists.
        cannot_list = is_listed is None
        if cannot_list and secret.may.update and not editor.store.ctx.form.get("overwrite"):
            return editor.render(409, may_exist=True)
    return await _write_new(editor, secret, existing, data)


async def _write_new(editor: Editor, secret: Secret, existing: Snapshot, data: Mapping[str, Any]) -> Response:
    """Write a secret that seems new. The API's rejection can still show that it exists."""
    try:
        reply = await secret.write(data, version=0)
    except Outdated:
        return _taken(editor, secret, existing)
    except Denied:
        if existing.state == "unknown" and secret.may.create and not secret.may.update:
            # The token may create the secret. So the denied write was an update, and the secret exists.
            return _taken(editor, secret, existing)
        raise
    if secret.name.startswith(secret.store.mount.path):
        reply.warnings.append('its path has the name of the mount twice; if that is a mistake, use "Move or rename"')
    return _saved(secret, reply)


def _taken(editor: Editor, secret: Secret, existing: Snapshot) -> Response:
    if existing.state in ("deleted", "destroyed"):
        editor.errors["name"] = f"a secret with this path already exists, and its newest version is {existing.state}"
    else:
        editor.errors["name"] = "a secret with this path already exists; choose another path, or edit that secret"
    return editor.render(409, taken={"secret": secret, "newest": existing})


# -- an existing secret --


async def _update(editor: Editor, secret: Secret) -> Response:
    current = await _current(secret)
    if secret.may.read and current.state == "live" and editor.draft.is_saved(current.data):
        # The secret equals the draft. There are three cases:
        #
        #   the secret has changed since the edit began   most likely a repeated save; nothing is written
        #   the draft changes nothing                     nothing is written
        #   a row only switches between text and JSON     it is saved below; `is_saved` does not see that change
        is_repeated = any(editor.draft.changes_of_others(current.data))
        if is_repeated or _is_unchanged(editor, current):
            notice = "Your changes are already saved." if is_repeated else "Nothing has changed."
            return editor.store.ctx.redirect(secret.url(), notice)
    if _has_conflict(editor, secret, current):
        return await _conflict(editor, secret, current)
    data = _data(editor, current.data)
    if data is None:
        return editor.render(400)
    try:
        return _saved(secret, await secret.change(current, data))
    except Outdated:
        return await _conflict(editor, secret, await _current(secret))


def _is_unchanged(editor: Editor, current: Snapshot) -> bool:
    """Tell a draft without changes from one that only changes the type of a stored value."""
    return canonical(editor.draft.data(current.data)) == canonical(current.data)


def _data(editor: Editor, stored: Mapping[str, Any]) -> dict[str, Any] | None:
    """Return the data to save; None if the form has errors, which the editor then has for its page."""
    data = editor.draft.data(stored)
    if data is None:
        if editor.mode == "json":
            editor.errors["json"] = next(row.key_error for row in editor.draft.rows if row.key_error)
        return None
    if not data:
        editor.errors[""] = _NO_KEYS
        return None
    # A new value with invisible characters is an error, until the person confirms it in the field "exact".
    confirmed = editor.store.ctx.form.getlist("exact")
    if editor.draft.has_unseen(confirmed, is_json=editor.mode == "json"):  # This also sets the errors of the rows.
        return None
    return data


def _has_conflict(editor: Editor, secret: Secret, current: Snapshot) -> bool:
    # If the token may not read the values, fingerprints cannot show a changed value. Then any other version is a conflict.
    is_hidden_change = not secret.may.read and current.version != editor.version
    return is_hidden_change or any(editor.draft.changes_of_others(current.data))


async def _conflict(editor: Editor, secret: Secret, current: Snapshot) -> Response:
    """Show the changes of others, in an editor that has both theirs and the person's."""
    changes = editor.draft.changes_of_others(current.data)
    editor.draft.rebase(current.data)
    editor.version = current.version
    if editor.mode == "json" and not editor.show_as_json(current.data):
        editor.mode = "rows"
    about = (await secret.metadata()).get("versions", {}).get(str(current.version), {})
    author = about.get("created_by" if current.state == "live" else "deleted_by") or {}
    return editor.render(409, conflict={"changes": changes, "current": current, "author": author.get("actor", "")})


def _saved(secret: Secret, reply: Reply) -> Response:
    notice = f"Saved as version {reply.data['version']}." if secret.store.is_versioned else "Saved."
    return secret.store.ctx.redirect(secret.url(), notice, reply.warnings)
