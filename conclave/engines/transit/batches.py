"""Batches: one request with many items, each with its own result, in order.

A malformed batch is rejected as a whole; an item that fails gets an `error` instead of a result. A single request is treated
as a batch of one, so both share their code.

A handler gets the items from `parse_items`, and responds with `run`. The client determines how much work that is. So a large
batch runs in a thread, in pieces, and other requests are not delayed.

A policy can restrict the value of a field, such as `context`. A client must not avoid that rule by sending the field within
an item, or in another spelling. `also_in_items` and `BASE64` mark such fields (`sdk/fields/marks.py`).
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta, Raw, Struct

from conclave.engines.transit import primitives
from conclave.sdk import Context, InvalidRequest, Later, Response
from conclave.sdk.fields.bodies import FIELDS_BYTES_MAX
from conclave.sdk.fields.marks import implied_by, normalized
from conclave.sdk.formats import base64_text

ITEMS_MAX: Final = 10_000
"""Limit of items per batch; clients can send several."""
AT_ONCE_MICROSECONDS: Final = 900
AT_ONCE_BYTES_MAX: Final = 64 << 10
"""Work above this estimated time or body size runs in a thread. Smaller work is finished sooner than a thread can start."""
PIECE_MICROSECONDS: Final = 20_000
"""How long a thread works on a batch before other work, such as logins, can run."""
MISSING: Final = "\0"
"""The default of a text field that must be sent. An empty text cannot mean "missing", because a client may send that."""
RESULTS_HELP: Final = "The response has `batch_results` in the items' order; each repeats its item's `reference`."

_GO_TYPES: Final = {
    bool: "bool",
    int: "json.Number",
    float: "json.Number",
    list: "[]interface {}",
    dict: "map[string]interface {}",
}


def also_in_items(name: str, normalize: Callable[[str], str | int] = str) -> Meta:
    """Mark a field that each item of a batch can have, so that a policy's rules for the field hold for the items.

    `normalize` turns an item's text into the value that rules compare, such as `str.lower`. By default, the text is
    unchanged.
    """

    def values_of(given: Mapping[str, Any]) -> list[Any]:
        items = given.get("batch_input")
        if not isinstance(items, list):
            return []
        # The handler rejects a longer batch, so further items need no check.
        sent = [item.get(name) for item in items[:ITEMS_MAX] if isinstance(item, dict)]
        if normalize is not str:  # Normalizing takes time for each character, so their number is limited.
            _check_total_length(name, sent)
        values: list[Any] = []
        for value in sent:
            if isinstance(value, str):
                values.append(normalize(value))
            elif isinstance(value, int | float):
                values.append(value)
        return list(dict.fromkeys(filter(None, values)))  # each value once, and no empty one

    return implied_by(values_of)


def _check_total_length(name: str, values: Sequence[Any]) -> None:
    length = sum(len(value) for value in values if isinstance(value, str))
    if length > FIELDS_BYTES_MAX:
        raise InvalidRequest(f"'{name}' has at most {FIELDS_BYTES_MAX >> 20} MiB in all items of a batch")


def number_in(text: str) -> str | int:
    """Return the number that an item's text means, such as "1e0"; any other text stays as it is."""
    try:
        return msgspec.convert(text, int, strict=False)
    except msgspec.ValidationError:
        return text


def _normal_base64(text: str) -> str:
    """Return base64 without line ends and unused bits; any other text, such as a glob, stays as it is."""
    try:
        return base64_text.encode(base64_text.decode(text))
    except ValueError:
        return text


BASE64: Final = normalized(_normal_base64, only_denies=True)
"""Marks a base64 field. The same bytes have several encodings, and a policy that denies one of them denies all."""
type KeyContext = Annotated[
    str, Meta(description="For a key with `derived`: the context, base64."), also_in_items("context"), BASE64
]


def parse_items[Item: Struct](
    raw: Raw, kind: type[Item], required: Sequence[tuple[str, str]] = ()
) -> list[Item] | None:
    """Return the items of `batch_input`; None if the request has none.

    Args:
        raw: the field of the request.
        kind: the type of an item: a Struct of optional strings and numbers.
        required: the name of each required field, and its purpose for the error message: ("plaintext", "encrypt"). In
            `kind`, the default of these fields must be `MISSING`.

    Raises:
        InvalidRequest: the batch is empty, too long or malformed.
    """
    if not raw:
        return None
    try:
        items = msgspec.json.decode(raw, type=list[kind], strict=False)  # type: ignore[valid-type]  # an argument
    except msgspec.ValidationError:
        return _parse_slowly(raw, kind, required)
    if not items or any(getattr(item, name) == MISSING for item in items for name, _ in required):
        return _parse_slowly(raw, kind, required)
    _check_count(items)
    return items


def _parse_slowly[Item: Struct](raw: Raw, kind: type[Item], required: Sequence[tuple[str, str]]) -> list[Item] | None:
    """Parse items one by one: either some fields are null, which is allowed, or there is an error to report."""
    given = msgspec.json.decode(raw)
    if given is None:
        return None
    if not isinstance(given, list):
        raise _rejected(f"source data must be an array or slice, got {_go_type(given)}")
    if not given:
        raise InvalidRequest("missing batch input to process")
    _check_count(given)
    return [_parse_item(position, item, kind, required) for position, item in enumerate(given)]


def _check_count(items: Sequence[object]) -> None:
    if len(items) > ITEMS_MAX:
        raise InvalidRequest(f"a batch has at most {ITEMS_MAX} items")


def _parse_item[Item: Struct](position: int, item: Any, kind: type[Item], required: Sequence[tuple[str, str]]) -> Item:
    if not isinstance(item, dict):
        raise _rejected(f"[{position}] expected a map, got '{_go_type(item)}'")
    for name, purpose in required:
        if name not in item:
            raise _rejected(f"'[{position}].{name}' missing {name} to {purpose}")
    without_nulls = {name: value for name, value in item.items() if value is not None}
    try:
        return msgspec.convert(without_nulls, kind, strict=False)
    except msgspec.ValidationError:
        field = _field_to_blame(item, kind)
        raise _rejected(
            f"'[{position}].{field}' expected type 'string', got unconvertible type '{_go_type(item.get(field))}'"
        ) from None


def _field_to_blame(item: Mapping[str, Any], kind: type[Struct]) -> str:
    """Return the first field of a malformed item whose value is not a string, or else the first field of its type."""
    for name in kind.__struct_fields__:
        if name in item and not isinstance(item[name], str):
            return name
    return kind.__struct_fields__[0]


def _go_type(value: Any) -> str:
    """Return the name that Vault's messages have for the type of a JSON value."""
    return _GO_TYPES.get(type(value), "string")


def _rejected(problem: str) -> InvalidRequest:
    return InvalidRequest(f"1 error occurred:\n\t* failed to parse batch input: {problem}\n\n")


def run[Item: Struct](
    ctx: Context,
    items: Sequence[Item],
    perform: Callable[[Item], dict[str, Any]],
    *,
    item_microseconds: int,
    failure_code: int = 0,
    on_error: Mapping[str, Any] = frozendict(),
) -> Response | Later:
    """Respond to a batch with the result of `perform` for each item, or its error.

    Args:
        ctx: of the request.
        items: each has a `reference`, which is returned with its result.
        perform: raises InvalidRequest if an item fails; may be called in a thread.
        item_microseconds: estimated time per item.
        failure_code: the HTTP status if only some items fail; if all fail, the status is 400. With 0, the response has the
            status of a success, however many fail.
        on_error: additional fields in the result of a failed item.
    """

    def result(item: Item) -> dict[str, Any]:
        try:
            done = perform(item)
        except InvalidRequest as error:
            done = failure(error, on_error)
        return done | {"reference": getattr(item, "reference", "")}

    async def later() -> Response:
        results: list[dict[str, Any]] = []
        length = max(1, PIECE_MICROSECONDS // item_microseconds)
        for start in range(0, len(items), length):
            piece = items[start : start + length]
            results += await ctx.in_thread(lambda piece=piece: [result(item) for item in piece])  # type: ignore[misc]  # bound now
        return respond(results, failure_code)

    if _is_quick(ctx, len(items) * item_microseconds):
        return respond([result(item) for item in items], failure_code)
    return later()


def failure(error: InvalidRequest, fields: Mapping[str, Any]) -> dict[str, Any]:
    """Return the result of a failed item."""
    return {**fields, "error": error.messages[0] if error.messages else "invalid request"}


def respond(results: list[dict[str, Any]], failure_code: int) -> Response:
    """Return the response to a batch; see `run` for its status."""
    failure_count = sum("error" in each for each in results)
    if not failure_count or not failure_code:
        return Response({"batch_results": results})
    status = 400 if failure_count == len(results) else failure_code
    return Response({"batch_results": results}, status=status)


def run_one(ctx: Context, perform: Callable[[], dict[str, Any]], *, microseconds: int) -> Response | Later:
    """Respond to a request with a single value, in a thread if it takes long or the value is large.

    Args:
        ctx: of the request.
        perform: raises InvalidRequest if it fails; may be called in a thread.
        microseconds: estimated time for a small value.
    """
    return Response(perform()) if _is_quick(ctx, microseconds) else _run_one_later(ctx, perform)


async def _run_one_later(ctx: Context, perform: Callable[[], dict[str, Any]]) -> Response:
    return Response(await ctx.in_thread(perform))


def _is_quick(ctx: Context, microseconds: int) -> bool:
    return microseconds <= AT_ONCE_MICROSECONDS and len(ctx.request.body) <= AT_ONCE_BYTES_MAX


def decoded(text: str, prefix: str = "") -> bytes:
    """Return the bytes of a base64 field.

    Raises:
        InvalidRequest: it is not base64; `prefix` precedes the message.
    """
    try:
        return primitives.decode_base64(text) if text else b""
    except ValueError as error:
        raise InvalidRequest(f"{prefix}{error}") from None
