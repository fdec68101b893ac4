"""The field `keep_stored`, with which a write keeps secrets of the stored configuration. Pure.

Some writes replace a whole configuration. No read returns its secrets, so a client that changes one setting cannot send them
again. It names them in `keep_stored` instead. An engine allows that only while the address and its verification stay the
same, because the client could otherwise have the secret sent to a server of its own.
"""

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
    """Return a request's fields, with the stored value for each of `names`.

    Args:
        names: the request's `keep_stored`.
        stored: the values that may be kept, by field. Leave a secret out if the write changes the address that gets the
            secret, or how that address is verified.

    Raises:
        InvalidRequest: a name is not in `stored`.
    """
    for name in names:
        if name not in stored:
            raise InvalidRequest(f'"{name[:40]}" has no stored value to keep with these settings; send it again')
    return structs.replace(sent, **{name: stored[name] for name in names})
