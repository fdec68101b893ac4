"""Tells an approver which values of a request will take effect, and which its handler will ignore.

A request that needs an approval is stored until then, and the approver sees its values. A requester could mislead them
with a value that has no effect: `?ttl=5m` in the query of a write, or the misspelt field `"TTL": "5m"`. The approver would
expect five minutes, and the requester would get the default of eight hours. So ignored values are shown apart.

A value counts as ignored only if that is certain, because hiding one that takes effect would be worse.
"""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

from msgspec import Struct

from conclave.formats.text import clean_value
from conclave.sdk.engine import Context, Engine, Match, Operation
from conclave.sdk.engine.mark_keys import IN_PATH, OLDER_NAME_OF
from conclave.sdk.errors import RequestError
from conclave.sdk.fields.bodies import converters_of, decode_as_sent, decode_fields
from conclave.sdk.fields.decoded import decoded_fields
from conclave.sdk.fields.marks import IGNORED, NESTED, marked_fields

_WHOLE_BODY: Final = frozenset({("kv", "{path...}"), ("cubbyhole", "{path...}"), ("system", "wrapping/wrap")})
"""The built-in routes whose writes take any fields, each as the engine's type and the pattern."""
_WITH_REVISION: Final = frozenset({("kv", "{path...}"), ("kv", "metadata/{path...}")})
"""The routes that take `revision` from the query, in the operations for which they declare no fields."""
_SET_IF_EMPTY: Final = ("token_", "secret_id_")
"""A field with such a prefix overrides its older name even if it is empty, as `token_policies` does with `policies`."""


def content_of(ctx: Context, engine: Engine, route: Match) -> dict[str, Any]:
    """Return `request_data`, and those of `request_query`, `ignored_data` and `ignored_query` that are not empty.

    `request_data` has the effective values of the body, or else those of the query. Only if both have some is there a
    `request_query`.
    """
    request = ctx.request
    # Effective values move from `body` and `query` to `used_body` and `used_query`. Those that stay behind are ignored.
    body = decode_as_sent(request.body) or {}
    query = dict(request.query)
    declared = route.declaration
    has_body = request.operation in (Operation.UPDATE, Operation.PATCH)
    place = (engine.type, declared.pattern)
    used_body: dict[str, Any] = {}
    used_query: dict[str, Any] = {}
    # The handler uses:
    #
    #   route                               of the body                         of the query
    #   with fields, update or patch        the fields, unless overridden       nothing
    #   with fields, another operation      nothing                             the fields
    #   without fields, of a plugin         perhaps everything                  perhaps everything
    #   without fields, built in            everything if in `_WHOLE_BODY`      `revision` if in `_WITH_REVISION`
    if declared.fields is not None and has_body:
        # Overridden fields are declared, but have no effect. They are set aside, so that `_take` does not count them as used.
        overridden = {name: body.pop(name) for name in set(_overridden(ctx, engine, route)) if name in body}
        used_body = _take(body, declared.fields)
        body |= overridden
    elif declared.fields is not None:
        used_query = _take(query, declared.fields)
    elif not type(engine).__module__.startswith("conclave."):  # A plugin may read the request itself.
        used_body, body = body, {}
        used_query, query = query, {}
    else:
        if has_body and place in _WHOLE_BODY:
            used_body, body = body, {}
        if "revision" in query and place in _WITH_REVISION:
            used_query = {"revision": query.pop("revision")}
    content: dict[str, Any] = {"request_data": None}
    if used_body:
        content["request_data"] = used_body
        if used_query:
            content["request_query"] = used_query
    elif used_query:
        content["request_data"] = used_query
    elif has_body and request.body:  # The handler uses nothing of the body.
        content["request_data"] = {}
    if body:
        content["ignored_data"] = body
    if query:
        content["ignored_query"] = query
    return content


def _take(given: dict[str, Any], fields: type[Struct]) -> dict[str, Any]:
    """Remove from `given` the values that these fields use, and return them."""
    # A field can be an object with declared fields of its own (`NESTED`). Of {"config": {"ttl": 1, "TTL": 2}}, the result
    # is {"config": {"ttl": 1}}, and `given` keeps {"config.TTL": 2}.
    names = set(fields.__struct_encode_fields__) - {field.encode_name for field, _ in marked_fields(fields, IGNORED)}
    used = {name: given.pop(name) for name in sorted(names & given.keys())}
    for field, inner in marked_fields(fields, NESTED):
        with suppress(KeyError, ValueError, TypeError):  # It is absent, or the handler rejects it.
            entries = converters_of(fields)[field.encode_name](used[field.encode_name])
            used[field.encode_name] = _take(entries, inner)
            given |= {f"{field.encode_name}.{name}": value for name, value in entries.items()}
    return used


def _overridden(ctx: Context, engine: Engine, route: Match) -> Iterator[str]:
    """Yield the names of the declared fields that have no effect in this write."""
    fields = route.declaration.fields
    arguments = route.arguments
    assert fields is not None, "the caller has checked that"
    # 1. A placeholder in the path gives the field's value, and takes precedence over the body.
    yield from (field.encode_name for field, name in marked_fields(fields, IN_PATH) if arguments.get(name))
    with suppress(RequestError):  # The handler rejects it, too.
        decoded = decoded_fields(ctx.request, route.declaration, arguments)
        # 2. The field is an older name, and the request also sets the current field, `name`. The current field takes
        # precedence if its value is not empty, or if its name has a prefix of `_SET_IF_EMPTY`.
        for field, name in marked_fields(fields, OLDER_NAME_OF):
            current = decoded.get(name)
            if current is None or current.sent is None:
                continue
            # `decode` returns a list even for a single value, and None for an invalid one.
            values = current.decode(current.sent) or ()
            cleaned = (clean_value(each) if isinstance(each, str) else each for each in values)
            if name.startswith(_SET_IF_EMPTY) or any(cleaned):
                yield field.encode_name
        # 3. The engine says that it does not use the field.
        body, _unknown_names = decode_fields(fields, ctx.request)
        yield from engine.unused_fields(ctx, route, body)
