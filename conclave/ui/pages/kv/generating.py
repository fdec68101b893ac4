"""Generated values of a secret: the editor of their keys and period, and the rotation.

In a secret's metadata, `generate` maps keys to password policies. A *rotation* writes a new version, in which these keys have
new random values (`engines/kv/generating.py`). Each row of the editor is one key, with the name of its policy as the `text`.

Somebody else may change the secret while the form is open. So its hidden fields, `seen`, keep two numbers for check-and-set:
"version" is the version of the metadata, and "newest" is the newest version of the data.
"""

from collections import Counter
from collections.abc import Mapping
from typing import Any

from starlette.responses import Response

from conclave.formats.text import clean_value
from conclave.sdk.errors import InvalidRequest
from conclave.ui import filters
from conclave.ui.client import Denied
from conclave.ui.context import PageContext
from conclave.ui.pages.kv.draft import Row, key_problem
from conclave.ui.pages.kv.store import VERSIONED, Secret, open_secret, version_in
from conclave.ui.routing import action, page


@page("data/{name...}", view="generate", engine=VERSIONED)
async def edit_generated(ctx: PageContext, name: str) -> Response:
    secret, saved = await _open(ctx, name)
    rows = [Row(key, text=policy) for key, policy in saved.get("generate", {}).items()]
    seen = {"version": saved.get("current_metadata_version", 0), "newest": saved.get("current_version", 0)}
    return _render(secret, rows, filters.typed_duration(saved.get("rotation_period", "")), seen)


@action("data/{name...}", "generate", engine=VERSIONED)
async def save_generated(ctx: PageContext, name: str) -> Response:
    """Save the settings, and generate the values of keys that are new or have another policy."""
    secret, saved = await _open(ctx, name)
    saved_policies = saved.get("generate", {})
    period = clean_value(ctx.form.get("period", ""))
    pairs = zip(ctx.form.getlist("key"), ctx.form.getlist("value"), strict=False)
    rows = [Row(key, text=clean_value(policy)) for key, policy in pairs if key or policy]
    counts = Counter(row.key for row in rows)
    seen = {each: version_in(ctx.form, each) for each in ("version", "newest")}
    for row in rows:
        row.key_error = key_problem(row.key, counts[row.key], is_stored=row.key in saved_policies)
    if any(row.key_error for row in rows):
        return _render(secret, rows, period, seen, status=400)
    if seen["version"] != saved.get("current_metadata_version", 0):
        return _render(secret, rows, period, seen, "the metadata has changed meanwhile; reload the page", status=409)
    fields = {"generate": {row.key: row.text for row in rows}, "rotation_period": period}
    try:
        await ctx.api.write(secret.path("metadata"), {**fields, "metadata_cas": seen["version"]})
    except InvalidRequest as error:
        return _render(secret, rows, period, seen, ", ".join(error.messages), status=400)
    changed_keys = [row.key for row in rows if saved_policies.get(row.key) != row.text]
    if changed_keys:
        return await _rotate(secret, {"keys": changed_keys})
    return ctx.redirect(secret.url(), "The settings are saved.")


@action("data/{name...}", "rotate", engine=VERSIONED)
async def rotate(ctx: PageContext, name: str) -> Response:
    return await _rotate(await open_secret(ctx, name), {})


async def _rotate(secret: Secret, fields: Mapping[str, Any]) -> Response:
    """Generate new values for the "keys" in `fields`, or without them for all generated keys."""
    ctx = secret.store.ctx
    reply = await ctx.api.write(secret.path("rotate"), {**fields, "options": {"cas": version_in(ctx.form, "newest")}})
    return ctx.redirect(secret.url(), f"Version {reply.data['version']} has the new values.")


async def _open(ctx: PageContext, name: str) -> tuple[Secret, dict[str, Any]]:
    """Return a secret and its saved metadata."""
    secret = await open_secret(ctx, name)
    saved = await secret.metadata()  # If the read is denied, this returns nothing, and clears `may.read_metadata`.
    if not secret.may.read_metadata:  # The form would be empty, and saving it would drop the existing keys.
        raise Denied("read", secret.path("metadata"), ctx.namespace)
    return secret, saved


def _render(
    secret: Secret, rows: list[Row], period: str, seen: Mapping[str, int], problem: str = "", status: int = 200
) -> Response:
    values = {"rows": rows, "blank": Row(), "period": period, "seen": seen, "problem": problem}
    return secret.store.ctx.render("kv/generate.html", status=status, secret=secret, **values)
