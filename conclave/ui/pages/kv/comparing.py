"""Compares two secrets, and copies a key from one to the other. No page here sends a secret's values to the browser.

A copy must not overwrite a value that has changed since the comparison. So each row's form has the field `seen`, with a
*fingerprint* of the key's value in each secret: an HMAC that does not reveal the value (`draft.py`). `copy_key` computes
the fingerprints again, and rejects the copy if they differ.
"""

from typing import Any

from starlette.responses import Response

from conclave.sdk.errors import InvalidRequest
from conclave.ui import filters
from conclave.ui.client import PAGE_NAMES
from conclave.ui.context import PageContext
from conclave.ui.pages.kv.draft import fingerprint
from conclave.ui.pages.kv.environments import compare_folder
from conclave.ui.pages.kv.form import fingerprint_key, new_salt
from conclave.ui.pages.kv.places import Place, place_at
from conclave.ui.pages.kv.store import (
    Outdated,
    Secret,
    Snapshot,
    Store,
    is_folder,
    open_secret,
    secret_action,
    secret_page,
)
from conclave.ui.pages.kv.values import compared_keys, key_in


@secret_page("compare")
async def compare_paths(ctx: PageContext, name: str) -> Response:
    """Compare with the path in the query's `with`."""
    left = Place(Store(ctx), name)
    typed = ctx.query.get("with", "")
    if is_folder(name):
        return await compare_folder(ctx, left)
    crumbs = await left.store.crumbs_below(name)
    values: dict[str, Any] = {"left": left, "typed": typed, "crumbs": crumbs, "error": ""}
    if not typed:
        return ctx.render("kv/compare.html", **values)
    try:
        # `like` completes a folder with the name of the left secret: for "dev/db", "prod/" means "prod/db".
        right = (await place_at(ctx, typed)).like(left)
    except InvalidRequest as error:
        return ctx.render("kv/compare.html", status=400, **values | {"error": filters.message(error)})
    return ctx.render("kv/compare_secrets.html", right=right, **values, **await _comparison(ctx, left, right))


async def _comparison(ctx: PageContext, *places: Place) -> dict[str, Any]:
    """Return the template's values for the left and the right place. A page has the keys after the query's `after`."""
    secrets = [await place.store.secret(place.name) for place in places]
    # Each state has the secret's values, or only its keys if the token may not read the values.
    states = [await secret.comparable() for secret in secrets]
    sides = list(zip(secrets, states, strict=True))
    after = ctx.query.get("after")
    salt = new_salt(ctx)
    left, right = states
    rows = [row for row in compared_keys(left.data, right.data) if after is None or row.key > after]
    return {
        "sides": sides,
        "rows": rows[:PAGE_NAMES],
        "next_after": rows[PAGE_NAMES - 1].key if len(rows) > PAGE_NAMES else "",
        "salt": salt,
        "seen": {row.key: _seen(ctx, salt, row.key, states) for row in rows[:PAGE_NAMES]},
        "may_take": [_may_take(secret, state) for secret, state in sides],
    }


def _may_take(secret: Secret, state: Snapshot) -> bool:
    """Whether a key can be copied to a secret. Not to a deleted one: a new version would revive it with that key alone."""
    if state.state == "missing":
        return secret.may.create
    return state.state == "live" and (secret.may.update or secret.may.patch)


def _seen(ctx: PageContext, salt: str, key: str, states: list[Snapshot]) -> str:
    """Return the fingerprints of one key in both secrets. A secret without the key gives its state, such as "live"."""
    secret_key = fingerprint_key(ctx, salt)
    return " ".join(fingerprint(secret_key, key, each.data[key]) if key in each.data else each.state for each in states)


@secret_action("copy-key")
async def copy_key(ctx: PageContext, name: str) -> Response:
    """Copy a key to the "left" or "right" secret, if both of its values are still those that were compared."""
    here = await open_secret(ctx, name)
    key = key_in(ctx.form.get("key", ""))
    there = (await place_at(ctx, ctx.query.get("with", ""))).like(Place(here.store, name))
    secrets = [here, await there.store.secret(there.name)]
    # A masked read returns the values, too. But nobody sees them, so reports do not count it as a use of the secret.
    states = [await secret.read(is_masked=True) for secret in secrets]
    if ctx.form.get("to") == "right":
        target = secrets[1]
        source, before = states
    else:
        target = secrets[0]
        before, source = states
    if key not in source.data or ctx.form.get("seen") != _seen(ctx, ctx.form.get("salt", ""), key, states):
        raise Outdated("this key has changed since the comparison; reload the page")
    reply = await target.change(before, {**before.data, key: source.data[key]})
    return ctx.redirect(ctx.address, f"Copied {key} to {target.full_name}.", reply.warnings)
