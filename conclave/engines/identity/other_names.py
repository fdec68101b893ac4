"""The names and ids of an entity, group or alias, so that policies recognize the object in each form of a request.

One entity can be written at `entity/name/alice`, at `entity/id/ID`, or at `entity` with its id or name in the body. A guard
on one of these paths, such as a `deny`, must hold at the others. `SAME_ROUTES` groups the patterns that serve the same
request, and `other_names` gives the values of their placeholders. See `Engine.same_routes`.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Final

from msgspec import Struct

from conclave.core.context.request_context import RequestContext
from conclave.engines.identity.entities import Entities
from conclave.engines.identity.groups import Groups
from conclave.engines.identity.records import identities
from conclave.sdk import InvalidRequest, Operation
from conclave.sdk.fields.bodies import convert_fields
from conclave.sdk.formats import clean_value

# The API has three paths for the aliases of entities.
ALIASES: Final = ("entity-alias", "alias", "persona")
SAME_ROUTES: Final = (
    ("entity", "entity/id/{id}", "entity/name/{name...}"),
    ("group", "group/id/{id}", "group/name/{name...}"),
    (*ALIASES, *(f"{kind}/id/{{id}}" for kind in ALIASES)),
    ("group-alias", "group-alias/id/{id}"),
    tuple(f"{kind}/id{slash}" for kind in ALIASES for slash in ("", "/")),  # the listings of aliases
    ("mfa/method/totp", "mfa/method"),
    ("mfa/method/totp/{id}", "mfa/method/{id}"),
)


def other_names(ctx: RequestContext, path: str, values: Mapping[str, str]) -> Iterator[dict[str, str]]:
    """Yield the id and the name of a request's object, and the name that a write gives it.

    `values` are those of the placeholders in `path`. For example, a write to `entity/id/123` that renames alice to bob
    yields {"id": "123", "name": "alice"} and {"name": "bob"}. So the guards of both names apply. An empty value leads to
    no path.
    """
    kind = path.partition("/")[0]
    body_can_name_object = "name" not in values and ctx.request.operation is Operation.UPDATE
    sent = _sent(ctx) if body_can_name_object else {}
    record_id = values.get("id") or clean_value(sent.get("id", ""))
    name = values.get("name") or sent.get("name", "")
    if kind in ("entity", "group"):
        records = Entities(ctx) if kind == "entity" else Groups(ctx)
        record = None
        if record_id:
            record = records.find(record_id)
        elif name:
            record = records.find_named(name)
        if record:
            yield {"id": record.id, "name": record.name}
        yield {"name": name}
    elif kind in ALIASES and not record_id and name:  # A write without an id can mean an existing alias.
        alias = identities(ctx).alias_named(clean_value(sent.get("mount_accessor", "")), name)
        if alias:
            yield {"id": alias.id}
    else:
        yield {"id": record_id}


def _sent(ctx: RequestContext) -> dict[str, str]:
    """Return the fields of a write that name its object."""
    given = ctx.request.parameters()
    sent = {}
    # Each field is converted on its own. A handler may ignore an invalid field, and still act on the object that another
    # one names. So the invalid field must not hide the others from policies.
    for name in _Named.__struct_fields__:
        with suppress(InvalidRequest):
            sent[name] = getattr(convert_fields(_Named, {name: given.get(name)}), name)
    return sent


class _Named(Struct):
    id: str = ""
    name: str = ""
    mount_accessor: str = ""
