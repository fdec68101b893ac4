"""Marks in the declaration of a request's field, and the mark of fields that wait for the cluster version. Pure.

An older leader would ignore the stored value of a new field. So a request that sets one is rejected during an upgrade:

    excluded_ranges: Annotated[list[str] | None, needs(Feature.VAULT_FIELDS)] = None
"""

from collections.abc import Iterator
from functools import cache
from typing import Annotated, Any, Final, get_args, get_origin

from msgspec import Meta, Struct, structs

from conclave.cluster.features import Feature

_NEEDS: Final = "needs"


def needs(feature: Feature) -> Meta:
    """Mark a field that takes only an empty value or its default until every member has a feature."""
    return Meta(extra={_NEEDS: feature})


def needed_features(fields: Struct) -> list[tuple[str, Feature]]:
    """Return name and feature of each field that `needs` marks and the request sets."""
    return [
        (field.encode_name, feature)
        for field, feature in marked_fields(type(fields), _NEEDS)
        if (value := getattr(fields, field.name)) and value != field.default
    ]


@cache
def marked_fields(declared: type[Struct], kind: str) -> tuple[tuple[structs.FieldInfo, Any], ...]:
    """Return each field that has a mark of this kind, with the mark's value."""
    return tuple((field, mark) for field in structs.fields(declared) for mark in _marks(field.type, kind))


def _marks(annotation: Any, kind: str) -> Iterator[Any]:
    if get_origin(annotation) is Annotated:
        for each in get_args(annotation)[1:]:
            if isinstance(each, Meta) and each.extra and kind in each.extra:
                yield each.extra[kind]
