"""Compares the values of a new record with the defaults that the API pages state."""

import re

from msgspec import NODEFAULT, structs

from conclave.sdk.engine.mark_keys import OLDER_NAME_OF
from conclave.sdk.fields.descriptions import fields_of
from conclave.sdk.fields.marks import marked_fields
from tests.round_trip.trials import is_same

EMPTY: tuple[object, ...] = (None, "", 0, "0", "0s", [], {})


def unstated_defaults(declared, record):
    """Return the fields of a new record whose value is neither the declared default, nor the one in the description."""
    older = {field.encode_name for field, _ in marked_fields(declared, OLDER_NAME_OF)}
    return {
        field.name: record[field.name]
        for field, info in zip(fields_of(declared), structs.fields(declared), strict=True)
        if field.name in record and field.name not in older and not _is_stated(record[field.name], field, info)
    }


def _is_stated(value, field, info):
    """A description gives a value as "`72h` by default", or a rule as "the mount's by default"."""
    if described := re.search(r"`([^`]+)` by default", field.description):
        return _is_text_of(described[1], value)
    default = info.default if info.default_factory is NODEFAULT else info.default_factory()
    if default not in (*EMPTY, NODEFAULT) and default.__class__.__name__ != "UnsetType":
        return is_same(default, value)
    return value in EMPTY or "by default" in field.description.lower()


def _is_text_of(text, value):
    return is_same(text, value) or text == str(value).lower()
