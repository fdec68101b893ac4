"""The values of a response as rows for people: labels, durations and times, with the secrets told apart. Pure.

A response declares no types. So a value is described by the `Field` of the same name in the route's write, if there is one.
Its name and its form count, too: a number named `max_ttl` is a duration, and one named `expiration` is a time.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from markupsafe import Markup

from conclave.sdk.fields.descriptions import Field
from conclave.ui import confidential, filters
from conclave.ui.forms import common_names, flattened
from conclave.ui.forms.wording import worded

UNFOLDED_ROWS_MAX: Final = 10
"""A longer record folds its empty and default values away."""

_TIMESTAMP_SECONDS_MIN: Final = 10**9
"""Only a number above this one, which is in September 2001, is taken for seconds since 1970."""
# The fields whose values are lists of sentences. Each sentence gets a paragraph.
_SENTENCES: Final = ("effects", "warnings")
_DURATION_NAME: Final = re.compile(r"(?:\A|_)(?:ttl|period|duration)\Z")
_TIME_NAME: Final = re.compile(r"(?:\A|_)(?:time|expiration|at)\Z")
_TIME: Final = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d+)?(?:Z|[-+]\d\d:\d\d)")


class Row(NamedTuple):
    """One value; `shown` is data or markup, and for a secret its text. A row with `is_minor` is folded away at first."""

    name: str
    label: str
    shown: Any
    is_secret: bool
    is_minor: bool = False


def rows_of(record: Mapping[str, Any], fields: Sequence[Field] = ()) -> list[Row]:
    """Return the rows of a record. `fields` are those of its write; the ones that are marked as common come first."""
    declared = {field.read_name or field.name: field for field in fields}
    values = flattened(record, fields)
    visible_fields = [field for field in fields if not field.is_hidden]
    first = [name for name in common_names(visible_fields) if name in values]
    # Keys that are not the names of fields, such as the names of loggers, are shown as they are instead of as labels.
    keys_are_data = not all(name.isidentifier() for name in values)
    is_long = len(values) > UNFOLDED_ROWS_MAX
    rows = []
    for name in dict.fromkeys((*first, *values)):
        field = declared.get(name, Field(name))
        value = values[name]
        is_unremarkable = not value or value == field.default or field.is_hidden or field.is_ignored
        is_minor = is_long and name not in first and is_unremarkable
        row = row_of(field, value)
        label = name if keys_are_data else row.label
        rows.append(row._replace(name=name, label=label, is_minor=is_minor))
    return rows


def row_of(field: Field, value: Any) -> Row:
    """Return the row of one value."""
    label = worded(field).label
    if confidential.is_secret(field, value):
        return Row(field.name, label, value if isinstance(value, str) else filters.pretty_json(value), is_secret=True)
    return Row(field.name, label, _readable(field, value), is_secret=False)


def _readable(field: Field, value: Any) -> Any:
    if isinstance(value, str) and _TIME.fullmatch(value):
        return filters.moment(value)
    if isinstance(value, dict) and field.name.endswith("_times"):
        return {name: _readable(Field(""), each) for name, each in value.items()}
    if isinstance(value, list) and value and field.name in _SENTENCES:
        return Markup("<br><br>").join(value)
    if field.is_seconds or _DURATION_NAME.search(field.name):
        return _readable_duration(value)
    if type(value) is int and value > _TIMESTAMP_SECONDS_MIN and _TIME_NAME.search(field.name):
        return filters.moment(value)
    return _json_if_nested(value)


def _readable_duration(value: Any) -> Any:
    if value in (0, "0s") and value is not False:  # In Python, False equals 0.
        return "Not set"
    if isinstance(value, str):
        return filters.readable_duration(value)
    if type(value) is int and value > 0:
        return filters.duration(value)
    return _json_if_nested(value)


def _json_if_nested(value: Any) -> Any:
    """Return JSON for a list or an object that contains others, and any other value as it is."""
    if not isinstance(value, (dict, list)):
        return value
    members = value.values() if isinstance(value, dict) else value
    if any(isinstance(each, (dict, list)) and each for each in members):
        return filters.pretty_json(value)
    return value
