"""How far the records are encrypted again after a full epoch. `system/keys/records.py` does the work.

A *key term* is the number of a data key; each record names the one that has encrypted it. `operator rotate -all` begins a
*full epoch* with a new key term (`storage/barrier/keyring.py`). A *walk* then visits all records in the order of their
storage keys, and encrypts them again. After that, the earlier key terms *end*: they open only backups.

A secondary cannot tell from its keyring when that is safe: each cluster stores its own keyring, and a secondary gets new key
terms ahead of the records. But the record `Reencryption` is replicated in order with the others, so it tells a secondary when
it may end the earlier key terms.
"""

from hashlib import blake2b
from typing import Final

from msgspec import Struct

from conclave.core.state.local_records import read_fixed
from conclave.core.state.view import StateView
from conclave.storage.barrier.cipher import Barrier, key_term_of
from conclave.storage.barrier.keyring import FIRST_TERM
from conclave.storage.barrier.seal import CLEAR_KEYS

REENCRYPTION_KEY: Final = blake2b(b"reencryption", digest_size=32, person=b"conclave.keys").digest()


class Reencryption(Struct, frozen=True, array_like=True):
    """The record `REENCRYPTION_KEY`. New fields go last, with defaults.

    Attributes:
        oldest_term: no replicated record has an earlier key term.
        term: the key term that the running walk makes the oldest; 0 if there is no walk.
        after: the last storage key that the walk has passed.
        count, total: the number of records that the walk has passed, and that the state had when the walk began.
    """

    oldest_term: int = FIRST_TERM
    term: int = 0
    after: bytes = b""
    count: int = 0
    total: int = 0


def read_reencryption(view: StateView) -> Reencryption:
    return read_fixed(view, REENCRYPTION_KEY, Reencryption) or Reencryption()


def percent_reencrypted(view: StateView) -> int:
    """Return the progress since the last full epoch. It is 100 only when the earlier key terms have ended."""
    keyring = view.barrier.keyring
    walk = read_reencryption(view)
    if not keyring.has_terms_to_end:
        return 100
    # `full_term` is the first key term of the last full epoch. A walk for another term does not count as progress.
    if walk.oldest_term >= keyring.full_term:  # The walk has finished, but the earlier key terms have not ended yet.
        return 99
    return min(99, 100 * walk.count // walk.total) if walk.term == keyring.full_term else 0


def is_before(term: int, key: bytes, record: bytes) -> bool:
    """Tell whether a record has an earlier key term than `term`. The keyring does not encrypt those of `CLEAR_KEYS`."""
    return key_term_of(record) < term and key not in CLEAR_KEYS


def reencrypted(barrier: Barrier, key: bytes, record: bytes) -> bytes:
    """Return a record under the active key term, or raise `Corrupt`.

    A namespace with a seal of its own has encrypted the value once more, with its own key. That inner layer stays as it is.
    """
    return barrier.encrypt_record(key, barrier.decrypt_record(key, record))
