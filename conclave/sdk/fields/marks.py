"""Marks in the declaration of a request's field. Pure.

    excluded_ranges: Annotated[list[str] | None, needs(Feature.VAULT_FIELDS)] = None
    local: Annotated[bool, ignored("there is no replication between clusters")] = False

An older leader would ignore the stored value of a new field, so a request that sets one is rejected during an upgrade. A
request that sets an ignored field gets a warning. `tests/repo/test_no_ignored_fields.py` checks that every field is either
used or marked.
"""

from functools import cache
from typing import Annotated, Any, Final, get_args, get_origin

from msgspec import Meta, Struct, structs

from conclave.sdk.engine import Context, Feature

NEEDS: Final = "needs"
IGNORED: Final = "ignored"


def needs(feature: Feature) -> Meta:
    """Mark a field that takes only an empty value or its default until every member has a feature."""
    return Meta(extra={NEEDS: feature})


def ignored(reason: str) -> Meta:
    """Mark a field of Vault's API that has no effect here; `reason` ends the sentence "it has no effect: …"."""
    return Meta(description=f"Has no effect: {reason}.", extra={IGNORED: reason})


def check_marks(ctx: Context, fields: Struct) -> None:
    """Apply the marks of the fields that a request sets.

    Raises:
        Unavailable: one needs a feature that some member lacks.
    """
    for field, mark in marked_fields(type(fields), NEEDS, IGNORED):
        value = getattr(fields, field.name)
        if value and isinstance(mark, str):
            ctx.warn(f"'{field.encode_name}' has no effect: {mark}")
        elif value and value != field.default:
            ctx.require(mark, f"'{field.encode_name}'")


@cache
def marked_fields(declared: type[Struct], *kinds: str) -> tuple[tuple[structs.FieldInfo, Any], ...]:
    """Return each field that has a mark of these kinds, with the mark's value."""
    return tuple(
        (field, mark)
        for field in structs.fields(declared)
        if get_origin(field.type) is Annotated
        for each in get_args(field.type)[1:]
        if isinstance(each, Meta)
        for kind, mark in (each.extra or {}).items()
        if kind in kinds
    )
