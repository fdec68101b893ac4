"""The digest of a range of records, and the verdict on the members' digests. Pure.

At the same index of the log, all members must have the same records. `comparison.py` checks that by comparing digests.

A digest is the XOR of the records' hashes, so it can follow a write without reading the range again. The XOR of two members'
digests at one index is their *difference*: 0 if they agree. Equal records cancel out, so a difference depends only on the
records that differ, and writes to other records leave it unchanged. So two members with the same difference to a third one
agree with each other, even if they were compared at different indexes.

This finds accidents. It is no defence against a member that lies.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Collection, Iterable
from enum import Enum, auto
from functools import reduce
from hashlib import sha256
from operator import itemgetter, xor
from typing import Final

from conclave.storage.state.ranges import KeyRange
from conclave.storage.state.writeset import WriteSet

DIGEST_BYTES: Final = 32


class RangeDigest:
    """The digest of a range at one index, and at each later one that it has followed."""

    def __init__(self, keys: KeyRange, index: int, records: Iterable[tuple[bytes, bytes]]) -> None:
        self.keys = keys
        self._hashes = _hashes_of(records)  # by key; a deleted record has 0, which does not change an XOR
        # Pairs of an index and the digest from that index on, in ascending order.
        self._history = [(index, reduce(xor, self._hashes.values(), 0))]

    def follow(self, index: int, write_set: WriteSet) -> None:
        """Take the changes of the next entry."""
        after, last = self.keys
        changed = _hashes_of(pair for pair in write_set.puts if after < pair[0] <= last)  # pairs of key and value
        changed.update((key, 0) for key in write_set.deletes if key in self._hashes)
        if changed:
            _, digest = self._history[-1]
            for key, new_hash in changed.items():
                digest ^= self._hashes.get(key, 0) ^ new_hash  # This takes the old hash out, and puts the new one in.
            self._history.append((index, digest))
            self._hashes.update(changed)

    def at(self, index: int) -> int:
        """Return the digest after the entry with this index."""
        first_index, _ = self._history[0]
        assert index >= first_index, "earlier states are unknown"
        last_change = bisect_right(self._history, index, key=itemgetter(0)) - 1
        _, digest = self._history[last_change]
        return digest


def _hashes_of(records: Iterable[tuple[bytes, bytes]]) -> dict[bytes, int]:
    return {key: int.from_bytes(sha256(len(key).to_bytes(2) + key + value).digest()) for key, value in records}


class Verdict(Enum):
    """What a comparison says about the node that has made it."""

    UNKNOWN = auto()  # no member has responded
    AGREES = auto()
    OUTVOTED = auto()
    TIED = auto()  # neither its own group nor another one has the required majority


def verdict_on(differences: Collection[int], silent_count: int) -> Verdict:
    """Judge a node by its differences to the other members.

    Members with the same difference form a group, and the node itself is in the group 0. The node agrees if its group is a
    majority of the members that have responded. It is outvoted only if another group is a majority of all, including the
    silent voters. So two equal differences other than 0 outvote the node in a cluster of three, but not if two more voters
    are silent.

    Args:
        silent_count: the voters that have not responded, without those that are known to be corrupt.
    """
    if not differences:
        return Verdict.UNKNOWN
    groups = Counter([0, *differences])
    if 2 * groups[0] > groups.total():
        return Verdict.AGREES
    return Verdict.OUTVOTED if 2 * max(groups.values()) > groups.total() + silent_count else Verdict.TIED
