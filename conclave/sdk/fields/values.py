"""Clients' JSON values in their stored form, with an early rejection of values that are too large.

The *stored form* is compact JSON text with sorted keys and unchanged numbers (`bodies.py`). The limit of 1 MiB applies to
that form, so the text that a client sends may be longer.
"""

from typing import Final

from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.bodies import VALUE_BYTES_MAX, bounded, canonical_json, canonical_object

SENT_BYTES_MAX: Final = 4 * VALUE_BYTES_MAX
"""The longest text that is parsed at all: escapes and indentation can triple the size of a value."""


def stored_json(sent: bytes) -> bytes:
    """Return a JSON value in its stored form.

    Raises:
        InvalidRequest: it is not JSON, or nested too deeply.
        TooLarge: it has more than 1 MiB.
    """
    reject_long_value(sent)
    return bounded(canonical_json(sent))


def stored_object(sent: bytes) -> bytes:
    """Return a JSON object in its stored form.

    Raises:
        InvalidRequest: it is not an object, or has no fields.
        TooLarge: it has more than 1 MiB.
    """
    reject_long_value(sent)
    text = canonical_object(sent)
    if text == b"{}":
        raise InvalidRequest("missing data fields")
    return bounded(text)


def reject_long_value(sent: bytes) -> None:
    """Raise `TooLarge` for a JSON text that is too long to be worth parsing."""
    if len(sent) > SENT_BYTES_MAX:
        bounded(sent)  # This always raises here, with the usual message about the 1 MiB.
