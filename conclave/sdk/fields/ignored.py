"""The warnings about fields that `marks.ignored` marks. Pure."""

from collections.abc import Sequence

from msgspec import Struct

from conclave.sdk.fields.marks import IGNORED, marked_fields


def ignored_warnings(fields: Struct) -> Sequence[str]:
    """Return a warning for each marked field with a value."""
    return [
        f"'{field.encode_name}' has no effect: {reason}"
        for field, reason in marked_fields(type(fields), IGNORED)
        if getattr(fields, field.name)
    ]
