"""Tells a cluster's segments from those that somebody with an earlier keyring can forge. Pure.

A *segment* is a part of a backup archive, with a batch of log entries (`segment.py`). Its *tag* is a MAC with the key of one
*key term*, a numbered key in the keyring. An *epoch* begins with each rotation that must lock out those who have the earlier
keys. The keyring lists each epoch with its first key term, and with a random key.

A revoked secondary, for example, still has the keyring of its time, and may be able to write to the archive. It knows the
earlier key terms, and the secrets with which the primary encrypts its keyring for each secondary. So it can invent a keyring
with later key terms, and a valid tag is not enough. The keyring that validates the tag must also contain the reader's epoch,
whose random key the forger never had, and the tag's key term must not precede that epoch. Unlike key terms, epochs outlast a
restore.

A reader that does not know the new epoch yet cannot tell a forged segment from a real one. These rules limit the risk:

* A new writer continues a segment of an earlier epoch only if the last writer has announced its checksum.
* A restore rejects a *bundle*, a file with a snapshot and its segments (`bundle.py`), if the keys of its last tag had been
  replaced more than `LATE_NS_MAX` before its date. The epoch of an unplanned promotion does not count for that.
* A node that restores a bundle without having its keys stores the tag with the seal's configuration, and checks it when it
  is unsealed.
"""

from collections.abc import Sequence
from hashlib import sha256
from typing import Final

from msgspec import DecodeError, Struct, msgpack

from conclave.storage.archive.segment import Segment, Tag
from conclave.storage.barrier.keyring import Epoch, Keyring
from conclave.storage.errors import SnapshotMismatch

LATE_NS_MAX: Final = 60 * 10**9
"""How far an archive's dates may be ahead of the wall clock, after a small step back."""


class _RestoredTag(Struct, frozen=True, array_like=True):
    """The content of `SealConfig.restored_tag`.

    It applies only to the restored keyring, whose hash it has. The first active node changes that keyring, so the record need
    not be removed.
    """

    keyring_hash: bytes
    tag: Tag
    date_ns: int


def epoch_of(keyring: Keyring, key_term: int | None = None) -> Epoch | None:
    """Return the epoch of a key term, by default of the active one; None if it is before the first."""
    for epoch in reversed(keyring.epochs):
        if key_term is None or epoch.term <= key_term:
            return epoch
    return None


def is_authentic_since(segment: Segment, keyring: Keyring, epoch: Epoch | None) -> bool:
    """Tell whether a key of this epoch or a later one made a segment's tag.

    Args:
        keyring: has the tag's key. It may be forged.
        epoch: from a keyring that the reader trusts; None if that has none, so that any valid tag is enough.
    """
    return _is_since(segment.tag(), keyring, epoch)


def _is_since(tag: Tag, keyring: Keyring, epoch: Epoch | None) -> bool:
    is_recent = epoch is None or (epoch in keyring.epochs and tag.key_term >= epoch.term)
    return is_recent and tag.is_authentic(keyring)


def restored_tag(last: Segment, date_ns: int, wrapped_keyring: bytes) -> bytes:
    """Return what a node needs to check a bundle's `last` segment later, when it has opened this keyring."""
    return msgpack.encode(_RestoredTag(sha256(wrapped_keyring).digest(), last.tag(), date_ns))


def check_restored_tag(encoded: bytes, wrapped_keyring: bytes, keyring: Keyring) -> None:
    """Like `check_date`, for the result of `restored_tag`."""
    try:
        restored = msgpack.decode(encoded, type=_RestoredTag)
    except DecodeError:  # Only the disk can damage it, which must not keep a node sealed years later.
        return
    if restored.keyring_hash == sha256(wrapped_keyring).digest():
        check_date(restored.tag, restored.date_ns, keyring, keyring.epochs)


def check_date(last: Tag, date_ns: int, keyring: Keyring, epochs: Sequence[Epoch]) -> None:
    """Raise `SnapshotMismatch` unless a bundle's last segment has a tag by the keys of the restored date.

    `keyring` is the bundle's, and `epochs` are those that the node trusts.
    """
    # This is the newest epoch that had certainly begun at the date. An epoch with the date 0, such as that of an unplanned
    # promotion, is skipped: the old primary may have continued to write with the earlier keys.
    epoch = next((it for it in reversed(epochs) if 0 < it.date_ns < date_ns - LATE_NS_MAX), None)
    if not _is_since(last, keyring, epoch):
        raise SnapshotMismatch(
            f"segment {last.number} was not written with the keys of its time, so it may be forged; "
            "choose an earlier time"
        )
