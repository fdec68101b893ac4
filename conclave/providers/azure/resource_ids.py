"""Checks and compares the ids of Azure's resources, and the names in them. Pure.

An id is a path in the API of Azure Resource Manager, such as `/subscriptions/ID/resourceGroups/NAME`. Azure compares ids
without regard to case. Text from users becomes part of a URL only after a check in this module, so that it cannot lead a
request to another path.

Source: Azure Resource Manager, "Naming rules and restrictions for Azure resources".
"""

import re
from typing import Annotated, Final

from msgspec import Meta

from conclave.sdk.errors import InvalidRequest
from conclave.sdk.formats import clean_value

ID_CHARACTERS_MAX: Final = 2048
_GUID: Final = "[0-9A-Fa-f]{8}(?:-[0-9A-Fa-f]{4}){3}-[0-9A-Fa-f]{12}"
_SEGMENT: Final = re.compile(r"(?!\.+\Z)[^/\\?#%\x00-\x1f\x7f]{1,260}")
"""A name that is not only dots, and has no control character, and none that ends a segment or starts an escape."""

type Guid = Annotated[str, Meta(pattern=rf"^{_GUID}\Z")]
"""The type of a GUID in Azure's responses. Decoding checks it, because later requests have it in their paths."""


def is_guid(text: str) -> bool:
    return re.fullmatch(_GUID, text) is not None


def check_guid(text: str, field: str) -> str:
    """Return a GUID without white space around it. An empty text is accepted, too.

    Raises:
        InvalidRequest: the text is something else.
    """
    text = clean_value(text)
    if text and not is_guid(text):
        raise InvalidRequest(f"{field} must be a GUID, such as 00000000-0000-0000-0000-000000000000")
    return text


def is_segment(text: str) -> bool:
    """Tell whether a name stays one segment of a path."""
    return _SEGMENT.fullmatch(text) is not None


def check_id(text: str, field: str) -> str:
    """Return a resource id or a scope with a leading slash, and without a trailing one; "/" is the root scope.

    Raises:
        InvalidRequest: the text is something else.
    """
    text = clean_value(text)
    inner = text.strip("/")
    is_valid = len(text) <= ID_CHARACTERS_MAX and all(map(is_segment, inner.split("/")))
    if not is_valid and text != "/":
        raise InvalidRequest(f"{field} must be an id of Azure, such as /subscriptions/ID/resourceGroups/NAME")
    return f"/{inner}"


def is_same(one: str, other: str) -> bool:
    """Compare two ids or names."""
    return one.lower() == other.lower()


def is_below(inner: str, outer: str) -> bool:
    """Tell whether an id names something within another resource or scope."""
    return inner.lower().startswith(f"{outer.lower()}/")
