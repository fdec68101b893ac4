"""The field `keep_stored`, for writes that replace a whole configuration whose secrets no read returns. Pure."""

from collections.abc import Mapping, Sequence
from typing import Annotated, Any, Final

from msgspec import Meta, Struct, structs

from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.marks import HIDDEN

KEEP_STORED: Final = "keep_stored"
type KeepStored = Annotated[
    list[str],
    Meta(
        description="Names of secret fields to keep from the stored configuration, if the address and CA stay the same."
    ),
    HIDDEN,
]


def with_stored[S: Struct](sent: S, names: Sequence[str], stored: Mapping[str, Any]) -> S:
    """Return a request's fields with the stored values of some.

    Args:
        stored: the values that may be kept. Leave a secret out if its address, or how that is verified, changes.

    Raises:
        InvalidRequest: a name is not among them.
    """
    for name in names:
        if name not in stored:
            raise InvalidRequest(f'"{name[:40]}" has no stored value to keep with these settings; send it again')
    return structs.replace(sent, **{name: stored[name] for name in names})
