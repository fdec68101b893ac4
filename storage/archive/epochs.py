"""Tells a cluster's segments from those that the holder of an earlier keyring can make. Pure.

Such a holder knows the earlier key terms and the secret of each pairing, and can invent later key terms. So a tag counts only
with a keyring that has the key of the reader's epoch. Unlike key terms, epochs outlast a restore.

A reader that does not know an epoch yet cannot tell the two apart.
"""

from collections.abc import Sequence
from typing import Final

from conclave.storage.archive.segment import Segment
from conclave.storage.barrier.keyring import Epoch, Keyring
from conclave.storage.errors import SnapshotMismatch

LATE_NS_MAX: Final = 60 * 10**9
"""How far an archive's dates may be ahead of the wall clock, after a small step back."""


def epoch_of(keyring: Keyring, key_term: int | None = None) -> Epoch | None:
    """Return the epoch of a key term, by default of the active one; None if it is before the first."""
    return next((it for it in reversed(keyring.epochs) if key_term is None or it.term <= key_term), None)


def is_authentic_since(segment: Segment, keyring: Keyring, epoch: Epoch | None) -> bool:
    """Tell whether a key of this epoch or a later one made a segment's tag. The keyring itself may be forged."""
    is_recent = epoch is None or (epoch in keyring.epochs and segment.header.key_term >= epoch.term)
    return is_recent and segment.is_authentic(keyring)


def check_date(last: Segment, date_ns: int, keyring: Keyring, epochs: Sequence[Epoch]) -> None:
    """Raise `SnapshotMismatch` unless a replay's last segment has a tag by the keys of the restored date."""
    epoch = next((it for it in reversed(epochs) if 0 < it.date_ns < date_ns - LATE_NS_MAX), None)
    if not is_authentic_since(last, keyring, epoch):
        raise SnapshotMismatch(
            f"segment {last.header.number} was not written with the keys of its time, so it may be forged; "
            "choose an earlier time"
        )
