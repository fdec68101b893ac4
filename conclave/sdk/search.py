"""What an engine declares so that `sys/search` finds its secrets.

The core keeps the index and applies the policies. The engine says where its secrets are stored, which of its operations
disclose what about them, and how to summarize a record (`Engine.summarize`). A summary never contains a secret's values.

An engine sets `Engine.searchable`; `engines/kv/search.py` is an example.
"""

from collections.abc import Callable, Mapping, Sequence
from enum import IntEnum

import msgspec
from msgspec import Raw, Struct

from conclave.sdk.messages import Operation

_decode_members = msgspec.json.Decoder(dict[str, Raw] | None).decode


class Detail(IntEnum):
    """How much of a secret a response shows. Each level includes the lower ones."""

    NOTHING = 0
    NAME = 1
    METADATA = 2
    KEYS = 3


class Disclosure(Struct, frozen=True):
    """An operation that shows something about secrets.

    Attributes:
        operation: READ of a secret, LIST of its folder, or SCAN of any folder above it.
        area: the part of the request's path between the mount and the secret or folder: "data/".
        detail: what its response shows.
        needs_data: whether it treats a secret as missing until data has been written.
        guarded_at: the area of another route that serves the same request (`Engine.same_routes`). A policy's restrictions
            there, such as a `deny`, also hold for this operation. In kv, "detailed-metadata/" is guarded at "metadata/".
    """

    operation: Operation
    area: str
    detail: Detail
    needs_data: bool = False
    guarded_at: str | None = None


class Searchable(Struct, frozen=True):
    """The declaration of an engine whose secrets can be found.

    Attributes:
        directories: those of its storage with one record per secret, under the secret's path. A secret is in only one of
            them, and may move to a later one in this tuple, as during kv's upgrade from version 1 to 2.
        disclosures: all operations that show names, metadata or keys. A search shows a token no more than they do.
        version: of the engine's API, so that clients know how to read a result.
        succeeds: gets a directory and two records of a secret. It tells a restore whether the first is a later state of the
            second; None if that is unknown.
    """

    directories: tuple[str, ...]
    disclosures: tuple[Disclosure, ...]
    version: int
    succeeds: Callable[[str, bytes, bytes], bool | None] = lambda *_: None


class Summary(Struct, frozen=True):
    """The searchable parts of a secret, besides its path.

    Attributes:
        keys: the names in its current data.
        custom_metadata: free text by name.
        keys_until_ns: the time at which its current data becomes unreadable; 0: never.
        has_data: whether data has ever been written.
    """

    keys: Sequence[str] = ()
    custom_metadata: Mapping[str, str] = {}
    keys_until_ns: int = 0
    has_data: bool = True


def keys_of(data: bytes) -> list[str]:
    """Return the top-level names of a JSON object, without decoding its values; `null` has none."""
    return list(_decode_members(data) or ())
