"""The names of bucketed tokens and of their leases. Pure.

Storage keys are hashes, so each new token would land on a random page of LMDB, and a flush would write a page for each.
Instead, tokens that are created in the same second have the same *bucket*, one of 62 characters in turn. The storage keys of
a bucket start alike, so a flush writes a few full pages. The bucket is the last character of the token and of its accessor,
so both lead to the record.

A token's *name* is that of its record. For a bucketed token, it is the accessor with a *mark*, which the older forms of
tokens lack. A lease's id has more room, so leases have 65,536 buckets:

    name of a token     23 characters | bucket | "~" | "." and the namespace's id, outside the root namespace
    end of a lease id   "h" | 44 hex digits of a hash | bucket, as 4 hex digits | the mark: 16 zeros

Layout: docs/internals/storage.md; why: docs/internals/adr/0034-bucketed-tokens.md.
"""

import re
import string
from typing import Final

from conclave.formats.durations import NANOSECONDS

_BUCKETS: Final = string.digits + string.ascii_letters
_MARK: Final = "~"
_LEASE_MARK: Final = "0" * 16  # One other lease id in 2**64 would end like this.
_LEASE_HASH_DIGITS: Final = 44

BUCKETED_NAME: Final = re.compile(f".{{23}}(.){_MARK}")
BUCKETED_LEASE: Final = re.compile(f"h.{{{_LEASE_HASH_DIGITS}}}(....){_LEASE_MARK}")
"""Match the name of a token's record, and the last part of a lease's id; they capture the bucket."""
NAME_ENDINGS: Final = {bucket: bucket + _MARK for bucket in _BUCKETS}
"""The end of a token's name, before its namespace, for each bucket."""


def bucket_at(time_ns: int) -> str:
    """Return the bucket of the tokens that are created at a time."""
    return _BUCKETS[time_ns // NANOSECONDS % len(_BUCKETS)]


def bucketed_name(accessor: str) -> str:
    """Return the name that a bucketed token with this accessor has: the accessor, with a mark before the namespace."""
    own, dot, namespace_id = accessor.partition(".")
    return own + _MARK + dot + namespace_id


def without_mark(name: str) -> str:
    """Return the accessor of a bucketed token's name; any other name stays as it is."""
    return name.replace(_MARK, "")


def bucketed_digits(hashed: str, created_ns: int) -> str:
    """Return the 64 hex digits in the id of a bucketed token's lease: a part of a hash, the bucket and the mark."""
    return f"{hashed[:_LEASE_HASH_DIGITS]}{created_ns // NANOSECONDS % 16**4:04x}{_LEASE_MARK}"
