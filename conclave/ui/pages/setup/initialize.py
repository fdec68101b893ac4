"""The first page of a new node, and the creation of a cluster.

The first page offers to create a cluster or to join one. The form for a new cluster calls `sys/init`, which returns the key
shares and the root token. They are shown in that one response, and are kept nowhere. With an automatic seal, the shares are
recovery keys, and `sys/init` has other names for their fields.

`Progress` tells how far this node's set-up has come. If a page does not fit that, `address_after` names the page that does.
"""

import re
from functools import partial
from typing import Any, Final, NamedTuple

from starlette.responses import Response

from conclave.formats.text import clean_value, one_word
from conclave.sdk.errors import InvalidRequest, RequestError
from conclave.ui import filters
from conclave.ui.context import PageContext
from conclave.ui.forms import Form, Widget
from conclave.ui.pages.setup.progress import (
    INIT_PATH,
    SYSTEM,
    Progress,
    address_after,
    node_api,
    progress_of,
    step_address,
)
from conclave.ui.routing import action, page

SHARES_DEFAULT: Final = 5
THRESHOLD_DEFAULT: Final = 3
WRAPPED_LINE_CHARACTERS_MAX: Final = 80
"""A longer line of Base64 is a whole key."""


class _FieldNames(NamedTuple):
    """The names of the fields of `sys/init` that depend on the kind of seal."""

    shares: str
    threshold: str
    pgp_keys: str  # the public keys with which the shares are encrypted


_SHAMIR_FIELDS: Final = _FieldNames("secret_shares", "secret_threshold", "pgp_keys")
_RECOVERY_FIELDS: Final = _FieldNames("recovery_shares", "recovery_threshold", "recovery_pgp_keys")
_TOKEN_FIELD: Final = "root_token_pgp_key"  # noqa: S105  (the name of a field)
_ARMORED: Final = re.compile(r"(-----BEGIN PGP [A-Z ]+-----.*?(?:-----END PGP [A-Z ]+-----|\Z))", re.DOTALL)


@page("vault/init", authenticated=False, while_sealed=True)
@page(INIT_PATH, authenticated=False, while_sealed=True)
async def choice_page(ctx: PageContext) -> Response:
    progress = await progress_of(ctx)
    if address := address_after(ctx, progress, INIT_PATH):
        return ctx.redirect(address)
    return ctx.render("setup/choice.html", progress=progress, step=partial(step_address, ctx))


@page(INIT_PATH, view="new", authenticated=False, while_sealed=True)
async def init_page(ctx: PageContext) -> Response:
    progress = await progress_of(ctx)
    if address := address_after(ctx, progress, INIT_PATH):
        return ctx.redirect(address)
    return _render_form(ctx, progress, _form(progress))


@action(INIT_PATH, "initialize", authenticated=False, while_sealed=True)
async def initialize(ctx: PageContext) -> Response:
    progress = await progress_of(ctx)
    form = _form(progress)
    names = _field_names(progress)
    values = form.take(ctx)
    if values is None:  # A field is invalid, and the form now has its error.
        return _render_form(ctx, progress, form)
    values[names.pgp_keys] = split_keys(values.get(names.pgp_keys, ""))
    values[_TOKEN_FIELD] = clean_value(values.get(_TOKEN_FIELD, ""))
    try:
        created = (await node_api(ctx).write(INIT_PATH, values)).data
    except InvalidRequest as error:
        _reject(form, error, {"threshold": names.threshold, "shares": names.shares})
        return _render_form(ctx, progress, form)
    # No further call may come between the keys and their only display, because it could fail.
    return _render_keys(ctx, progress, created, values)


def split_keys(text: str) -> list[str]:
    """Return the OpenPGP keys in a text: armored ones, and Base64 on one line each or with empty lines between them."""
    keys = []
    for place, part in enumerate(_ARMORED.split(text)):
        is_armored = place % 2 == 1  # `split` alternates between the text around the matches and the matches.
        if is_armored:
            keys.append(part)
        else:
            for paragraph in re.split(r"\n\s*\n", part):
                keys += _base64_keys(paragraph)
    return keys


def _base64_keys(paragraph: str) -> list[str]:
    """Return the keys of a paragraph: one that is wrapped into short lines, or one for each long line."""
    lines = [word for line in paragraph.splitlines() if (word := one_word(line))]
    if lines and len(lines[0]) <= WRAPPED_LINE_CHARACTERS_MAX:
        return ["".join(lines)]
    return lines


def _field_names(progress: Progress) -> _FieldNames:
    return _RECOVERY_FIELDS if progress.is_automatic else _SHAMIR_FIELDS


def _form(progress: Progress) -> Form:
    shares, threshold, keys = _field_names(progress)
    form = Form.of(
        SYSTEM,
        "init",
        without=_SHAMIR_FIELDS if progress.is_automatic else _RECOVERY_FIELDS,
        first=(shares, threshold),
        widgets={keys: Widget.TEXT, _TOKEN_FIELD: Widget.TEXT},
    )
    form.controls[shares].text = str(SHARES_DEFAULT)
    form.controls[threshold].text = str(THRESHOLD_DEFAULT)
    form.controls[shares].label = "Recovery keys" if progress.is_automatic else "Key shares"
    form.controls[threshold].label = "Threshold"
    form.controls[keys].label = "Public keys of the holders"
    form.controls[_TOKEN_FIELD].label = "Public key for the root token"
    return form


def _reject(form: Form, error: RequestError, fields: dict[str, str]) -> None:
    """Show an error beside its field.

    An error about the numbers names no field. It reads "invalid seal configuration: threshold …", so `fields` has the name of
    the field for the first word after the colon.
    """
    _, _, problem = filters.message(error).partition(" configuration: ")
    first_word, _, _ = problem.partition(" ")
    name = fields.get(first_word, "")
    form.reject(InvalidRequest(problem) if name else error, name)


def _render_form(ctx: PageContext, progress: Progress, form: Form) -> Response:
    step = partial(step_address, ctx)
    return ctx.render("setup/init.html", status=form.status, progress=progress, form=form, step=step)


def _render_keys(ctx: PageContext, progress: Progress, created: dict[str, Any], values: dict[str, Any]) -> Response:
    names = _field_names(progress)
    return ctx.render(
        "setup/keys.html",
        is_automatic=progress.is_automatic,
        shares=created.get("recovery_keys_base64") or created["keys_base64"],
        threshold=values.get(names.threshold, 0),
        root_token=created["root_token"],
        is_encrypted=bool(values[names.pgp_keys] or values[_TOKEN_FIELD]),
        file=filters.pretty_json(created),
    )
