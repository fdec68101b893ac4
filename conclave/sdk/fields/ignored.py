"""Fields of Vault's API without effect here: a request that sets one gets a warning.

The declaration marks such a field:

    local: Annotated[bool, idle("there is no replication between clusters")] = False

`tests/repo/test_no_ignored_fields.py` checks that every field is either used or marked. Pure.
"""

from collections.abc import Sequence
from typing import Final

from msgspec import Meta, Struct

from conclave.sdk.fields.marks import marked_fields

_KIND: Final = "idle"


def ignored(reason: str) -> Meta:
    """Mark a field that has no effect; `reason` ends the sentence "it has no effect: …"."""
    return Meta(description=f"Has no effect: {reason}.", extra={_KIND: reason})


def ignored_fields(declared: type[Struct]) -> list[tuple[str, str, str]]:
    """Return attribute, name and reason of each marked field."""
    return [(field.name, field.encode_name, reason) for field, reason in marked_fields(declared, _KIND)]


def ignored_warnings(fields: Struct) -> Sequence[str]:
    """Return a warning for each marked field with a value."""
    return [
        f"'{field.encode_name}' has no effect: {reason}"
        for field, reason in marked_fields(type(fields), _KIND)
        if getattr(fields, field.name)
    ]
