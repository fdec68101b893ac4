"""The ids of Resource Manager, and the names in them. Pure.

Azure compares them without regard to case. Text from users becomes part of an address only after a check in this module.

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

type Guid = Annotated[str, Meta(pattern=rf"^{_GUID}\Z")]
"""An id in a response, which later requests have in their paths."""


def is_guid(text: str) -> bool:
    return re.fullmatch(_GUID, text) is not None


def check_guid(text: str, field: str) -> str:
    """Return a clean GUID, or an empty string.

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
    if text != "/" and (len(text) > ID_CHARACTERS_MAX or not all(map(is_segment, inner.split("/")))):
        raise InvalidRequest(f"{field} must be an id of Azure, such as /subscriptions/ID/resourceGroups/NAME")
    return f"/{inner}"


def is_same(one: str, other: str) -> bool:
    """Compare two ids or names."""
    return one.lower() == other.lower()


def is_below(inner: str, outer: str) -> bool:
    """Tell whether an id names something within another resource or scope."""
    return inner.lower().startswith(f"{outer.lower()}/")
