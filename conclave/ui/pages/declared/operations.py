"""The page of an operation: a form for each of its methods, and the result of the one that was submitted.

The page is generated from an engine's declarations. The operation is an `Endpoint` of `outline.py`: one pattern, such as
`creds/{name}`, with a `Call` for each HTTP method. Each call is shown as a `Card`. The `Place` (`places.py`) is the page's
mount and path, with the token's permissions.

A placeholder is *open* if the page's address does not fill it, but has "{name}" itself in its place. The form then gets a
field for its value.
"""

import base64
from typing import Any, Final, NamedTuple

from starlette.responses import Response

from conclave.sdk.engine import Operation
from conclave.sdk.errors import InvalidRequest, NotFound
from conclave.sdk.fields.descriptions import Field
from conclave.ui import confidential, filters
from conclave.ui.client import Denied, Reply
from conclave.ui.forms import Form, check_confirmed
from conclave.ui.pages.declared.outline import Call, Collection, Endpoint
from conclave.ui.pages.declared.places import METHODS, Place
from conclave.ui.pages.declared.values import Row, rows_of

_IN_PATH: Final = "path-"
"""Starts the names of the controls for placeholders; no declared field has a dash."""


class Result(NamedTuple):
    """The response of the API, as the page shows it."""

    rows: list[Row]
    warnings: list[str]

    @classmethod
    def of(cls, reply: Reply) -> Result:
        lease = {"lease_id": reply.lease_id, "lease_duration": reply.lease_duration, "renewable": reply.renewable}
        parts = (reply.data, reply.auth, reply.wrap_info, lease if reply.lease_id else None, _raw(reply.raw))
        rows = []
        for part in parts:
            if part:
                rows += rows_of(part)
        return cls(rows, reply.warnings)


class Card:
    """The form of one method, and its result once it has run.

    Args:
        open_names: the open placeholders; each becomes a required field.
        saved: the current values of the item that the call changes; empty if the form does not show them.
        placeholders: all of the pattern. A declared field with such a name is left out, because the path has its value.
    """

    def __init__(
        self, call: Call, title: str, open_names: list[str], saved: dict[str, Any], placeholders: list[str]
    ) -> None:
        self.call = call
        self.kind = call.declared.operation
        self.title = call.hints.title or title
        in_path = [
            Field(_IN_PATH + name, description="Part of the path.", is_required=True, is_confidential=False)
            for name in open_names
        ]
        declared = [field for field in call.fields if field.name not in placeholders]
        # A *blind* form may change a record that it does not show, so it applies no defaults.
        self.form = Form([*in_path, *declared], saved=saved, is_blind=not saved)
        for name in open_names:
            self.form.controls[_IN_PATH + name].label = filters.label(name)
        self.is_prefilled = bool(saved)
        self.result: Result | None = None

    @property
    def is_viewable(self) -> bool:
        """Whether it is a harmless read, which needs no submission."""
        return self.kind is Operation.READ and bool(self.call.hints.is_viewable)


async def operation_page(place: Place, endpoint: Endpoint, arguments: dict[str, str]) -> Response:
    """Show the forms of an operation, and run the submitted one."""
    # A placeholder that the address does not fill has itself as its value: "{name}".
    given = {name: value for name, value in arguments.items() if value != f"{{{name}}}"}
    collection = place.outline.owner_of(endpoint)
    name = _item_name(endpoint, collection, given)
    paths = [place.path, f"{place.path}/"]  # Policies name a LIST with a trailing slash.
    if collection and name:
        paths.append(collection.item_path(name))
    await place.load_permissions(paths, collection)
    title = _title(endpoint, collection)
    open_names = [each for each in endpoint.placeholders if each not in given]

    async def card_of(call: Call) -> Card:
        saved = await _prefilled(place, call, collection, name)
        card = Card(call, title, open_names, saved, endpoint.placeholders)
        await card.form.load(place.ctx)
        return card

    cards = [await card_of(call) for call in _offered_calls(place, endpoint, collection)]
    status = 200
    for card in cards:
        if place.ctx.is_post and place.ctx.form.get("kind") == card.kind:
            await _run(place, endpoint, given, card)
            status = card.form.status
            # The form has the item as it was before this change. Load it again, so that the next change does not conflict.
            if card.result and card.is_prefilled:
                card.form = (await card_of(card.call)).form
        elif card.is_viewable and not open_names and not place.ctx.is_post:
            await _view(place, endpoint, card)
    return place.render(
        "operation",
        status=status,
        title=title,
        path=place.whole(place.path),
        trail=place.trail(collection, name),
        cards=cards,
        command=None if open_names else place.command(cards[0].call, place.path),
    )


def _item_name(endpoint: Endpoint, collection: Collection | None, given: dict[str, str]) -> str:
    """Return the name of the item that an operation works on; empty if the address names none."""
    if collection is None:
        return ""
    placeholder = collection.operations.get(endpoint) or endpoint.placeholders[0]
    return given.get(placeholder, "")


def _title(endpoint: Endpoint, collection: Collection | None) -> str:
    if collection and collection.item:
        return endpoint.title(within=collection.item.pattern.partition("{")[0])
    return endpoint.title()


def _offered_calls(place: Place, endpoint: Endpoint, collection: Collection | None) -> list[Call]:
    """Return the calls that the token may send, one for each handler. Items have their own pages for writes."""
    is_item = collection is not None and collection.item is endpoint
    calls: dict[str, Call] = {}
    for kind, call in endpoint.calls.items():
        has_own_page = is_item and kind is not Operation.READ
        if place.allows_operation(call, place.path) and not has_own_page:
            calls.setdefault(call.declared.handler_name, call)
    if not calls:
        raise Denied(endpoint.first.declared.operation.value, place.whole(place.path), place.ctx.namespace)
    return list(calls.values())


async def _prefilled(place: Place, call: Call, collection: Collection | None, name: str) -> dict[str, Any]:
    """Return the item that a call changes in part, so that its form shows the current values."""
    if collection is None or not name:
        return {}
    item = collection.item
    if item is None or not item.is_record:
        return {}
    is_partial = any(field.is_kept for field in call.fields)  # A write without such a field keeps its stored value.
    if not is_partial or not place.allows_item(collection, name):
        return {}
    return await place.read_if_set(item, collection.item_path(name))


async def _view(place: Place, endpoint: Endpoint, card: Card) -> None:
    """Show the result of a harmless read at once, without any secrets in it."""
    rows = rows_of(await place.read_if_set(endpoint, place.path))
    card.result = Result([row for row in rows if not row.is_secret], [])


async def _run(place: Place, endpoint: Endpoint, given: dict[str, str], card: Card) -> None:
    """Check a card's submitted form, and send it. The card then has a result, or its form has the error."""
    values = card.form.take(place.ctx)
    if values is None:
        return
    typed = {name.removeprefix(_IN_PATH): value for name, value in values.items() if name.startswith(_IN_PATH)}
    fields = {name: value for name, value in values.items() if not name.startswith(_IN_PATH)}
    path = endpoint.path(given | typed)
    found = place.outline.endpoint_at(path)
    if found is None or found.endpoint is not endpoint:
        card.form.reject(InvalidRequest("this value would address another path"), _IN_PATH + next(iter(typed)))
        return
    if card.call.loss and "confirmed" not in place.ctx.form:  # `loss` is the warning of a destructive call.
        card.form.reject(InvalidRequest("confirm this operation first"))
        return
    if card.call.hints.wipes:  # The person must also have typed the path, up to its first open placeholder.
        check_confirmed(place.ctx, place.ctx.path.partition("{")[0])
    reply = await _send(place, card, path, fields)
    if reply is None:
        return
    card.result = Result.of(reply)
    for control in card.form.controls.values():  # The page shows the form again, but not the secrets typed into it.
        if confidential.takes_secret(control.field):
            control.text = ""


async def _send(place: Place, card: Card, path: str, fields: dict[str, Any]) -> Reply | None:
    """Return a response that a page can show; None if the form has an error instead."""
    try:
        reply = await card.form.send(place.ctx, place.whole(path), fields, METHODS[card.kind])
    except NotFound as error:
        card.form.reject(error if error.messages else NotFound("nothing was found"))
        return None
    if reply is not None and reply.download is not None:
        reply.download.close()
        card.form.reject(InvalidRequest("this path responds with a stream; use the command line"))
        return None
    return reply


def _raw(body: bytes | None) -> dict[str, str]:
    """Return a body that is not JSON as one value."""
    try:
        return {"response": body.decode()} if body else {}
    except UnicodeDecodeError:
        return {"response_in_base64": base64.b64encode(body or b"").decode()}
