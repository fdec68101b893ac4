"""Reads an imported object as a client would, and compares the response with the source's records.

The *source* is the Vault or OpenBao whose data is imported, and a `Record` is one of its stored JSON objects. The comparison
finds the settings that an importer has lost or changed without saying so.

It knows nothing about single engines. The settings are the fields that a write to the object's path takes. One is compared
only if the record has a value of the same type under the same name, apart from case and underscores: `MaxTTL` is `max_ttl`.
Nothing is compared if the path's read would write, or wait for an external system.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from conclave.core.request.inner_reads import InnerRead
from conclave.importing.values import is_empty
from conclave.sdk.engine import Operation
from conclave.sdk.fields.descriptions import Field, fields_of
from conclave.sdk.importing.record import Record, seconds_of


def changed_settings(read: InnerRead, records: Sequence[Record]) -> list[str] | None:
    """Return the names of the settings that a read shows with other values; None if the read fails."""
    if (shown := read.data()) is None:
        return None
    if len(records) != 1:  # Several records may use the same name for different settings.
        return []
    write = read.route(Operation.UPDATE)
    if not (write and write.declaration.fields):
        return []
    return list(_differing(fields_of(write.declaration.fields), records[0], shown))


def _differing(fields: Sequence[Field], record: Record, shown: Mapping[str, Any]) -> Iterator[str]:
    stored = {name.replace("_", "").lower(): value for name, value in record.fields.items()}
    for field in fields:
        old = stored.get(field.name.replace("_", ""))
        new = shown.get(field.read_name or field.name)
        # A hidden field is skipped, because it is usually the older name of another field, which is compared itself.
        if type(old) is type(new) and not field.is_hidden and _is_changed(old, new):
            yield field.name


def _is_changed(old: Any, new: Any) -> bool:
    """Tell whether the source's value `old` is lost in the read's value `new`, which has the same type.

    Flags and numbers must be equal. But a read may spell texts differently. So a text counts as changed only if it has become
    empty, and a list or a map only if it has fewer entries.
    """
    if isinstance(old, bool):
        return old is not new
    if is_empty(old):  # It stands for a default, which the read may spell out.
        return False
    if isinstance(old, int):
        return new not in (old, seconds_of(old))  # The source stores durations in nanoseconds.
    if isinstance(old, list | dict):
        distinct_entries = {str(each).strip().lower() for each in old} - {""}
        return len(new) < len(distinct_entries)
    return is_empty(new)
