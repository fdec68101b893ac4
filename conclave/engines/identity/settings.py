"""Helpers for the objects of OIDC and MFA, whose writes change only the fields that a client sends. Pure.

The Struct of such a request has the same attribute names as the stored record. So `updated` can copy the sent fields into
the record, and `shown` can read them back.
"""

from typing import Annotated, Any, Final

from msgspec import Meta, Struct, structs

from conclave.core.identity.attributes import ENTRIES_MAX, NAME_CHARACTERS_MAX
from conclave.sdk.formats import SECONDS_KIND, clean_value

SECONDS_MAX: Final = 100 * 365 * 86_400
"""The longest duration: its expiry must fit into a timestamp."""

_TEXTS: Final = ("description", "template")
"""Fields that keep the white space at their ends. If a read lacked a line break that Terraform has written, Terraform would
take that for a change by somebody else."""

type Name = Annotated[str, Meta(max_length=NAME_CHARACTERS_MAX)]
type Names = Annotated[list[Name], Meta(max_length=ENTRIES_MAX)]
type Duration = Annotated[int, Meta(le=SECONDS_MAX, extra={"kind": SECONDS_KIND})]


def updated[S: Struct](record: S, body: Struct) -> S:
    """Return a record with the fields of a request. Fields at their default were not sent, and stay unchanged."""
    sent: dict[str, object] = {}
    for field in structs.fields(body):
        value = getattr(body, field.name)
        if value == field.default:
            continue
        if field.name in _TEXTS and _is_plain(value):
            sent[field.name] = value
        else:
            sent[field.name] = _cleaned(value)
    return structs.replace(record, **sent)


def shown(record: Struct, fields: type[Struct]) -> dict[str, Any]:
    """Return a record's writable fields by their names in the API."""
    names = zip(fields.__struct_encode_fields__, fields.__struct_fields__, strict=True)
    return {name: getattr(record, attribute) for name, attribute in names}


def _is_plain(text: str) -> bool:
    """Tell whether a text has content, and `clean_value` would remove only spaces, tabs and line breaks around it."""
    content = clean_value(text)
    return bool(content) and content == text.strip(" \t\r\n")


def _cleaned(value: object) -> object:
    """Trim a string, or each string of a list. A list also loses its empty and repeated entries."""
    if isinstance(value, list):
        return list(dict.fromkeys(filter(None, map(clean_value, value))))
    return clean_value(value) if isinstance(value, str) else value
