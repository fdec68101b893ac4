"""Rotation of the keyring: a new key term for all data encrypted from then on.

The *keyring* has the numbered keys that encrypt records; each number is a *key term*. Older terms stay valid, so a new term
alone does not lock out somebody who has an old keyring. Some rotations therefore also start an *epoch*, which has a random
key of its own (`storage/barrier/keyring.py`).

The new keyring is an ordinary record in an ordinary entry, wrapped by the root key. Every node, including the leader, adopts
it when that entry is applied (`Keys.refresh`). So no node can miss it, and data encrypted with the new term always
comes after that entry. The exception is a new root key (`system/lifecycle/unseal/root_key_rotation.py`): then the entry
itself contains data of the new term.

A key may encrypt at most 2**32 records (NIST SP 800-38D, section 8.3). The active node rotates automatically, long
before that: it stores its count from time to time, and the margin covers the part that a crash loses.

Source: Vault's pages "Key rotation" and "sys/rotate/config".
"""

from enum import Enum, auto
from typing import Final

from msgspec import Struct

from conclave.core.events.emitting import emit
from conclave.core.seal.batch_keys import close_earlier_terms, revoke_batch_tokens
from conclave.core.seal.keys import Keys
from conclave.core.seal.rekey_results import forget_result
from conclave.core.seal.unseal_public_key import store_public_key
from conclave.core.state.view import AREA_CLUSTER, StateView
from conclave.formats.durations import NANOSECONDS
from conclave.sdk.records import Records
from conclave.storage.barrier.keyring import wrap_keyring
from conclave.storage.barrier.seal import KEYRING_KEY

OPERATIONS_MAX: Final = 3_865_470_566
"""Number of records after which a key is replaced, as in Vault: 90 % of 2**32."""
OPERATIONS_MIN: Final = 1_000_000
INTERVAL_SECONDS_MIN: Final = 24 * 3600
"""The shortest interval that an operator can set."""
COUNT_STEP: Final = 1 << 20
"""Number of records after which the count is stored again; a crash loses at most this many."""

_CONFIG: Final = "rotation"
ENCRYPTION_COUNT: Final = "encryptions"


class Depth(Enum):
    """What a rotation starts. See docs/internals/adr/0047-key-epochs.md.

    Attributes:
        TERM: only a new key term.
        EPOCH: also a new epoch, as for a new root key, the revocation of a secondary, or a promotion.
        FULL_EPOCH: the epoch of `operator rotate -all`. It ends all earlier cookies and batch tokens, and jobs then replace
            all older keys.
    """

    TERM = auto()
    EPOCH = auto()
    FULL_EPOCH = auto()


class RotationConfig(Struct, array_like=True, frozen=True):
    """The settings of automatic rotation. New fields go last, with defaults."""

    enabled: bool = True
    interval_seconds: int = 0  # 0: unlimited
    max_operations: int = OPERATIONS_MAX


class EncryptionCount(Struct, array_like=True, frozen=True):
    """The last stored number of records encrypted with a key term."""

    key_term: int
    count: int


def read_config(view: StateView) -> RotationConfig:
    """Return the settings of automatic rotation."""
    return _cluster(view).get(_CONFIG, RotationConfig) or RotationConfig()


def write_config(view: StateView, config: RotationConfig) -> None:
    """Configure the automatic rotation of the encryption key."""
    _cluster(view).put(_CONFIG, config)


def rotate(
    view: StateView,
    keys: Keys,
    new_root_key: bytes | None = None,
    *,
    depth: Depth = Depth.TERM,
    ends_batch_tokens: bool = False,
    may_have_rival: bool = False,
) -> bytes:
    """Store a keyring with a new key term, and return the root key that wrapped the previous one.

    Args:
        view: in the transaction of the change.
        keys: the keys of this leader.
        new_root_key: wraps the new keyring. Then `keys` uses the new key term at once, also for the rest of the transaction;
            if the transaction is not proposed, the caller must revert that (`Keys.refresh`).
        ends_batch_tokens: whether to revoke all earlier batch tokens; `Depth.FULL_EPOCH` does that in any case.
        may_have_rival: whether an earlier primary may go on making backups with the earlier keys. A new epoch normally
            records a date after which no backup has those keys (`Epoch.date_ns`). With a rival, it records 0: no such date.
    """
    root_key, keyring = keys.stored_in(view.transaction)
    keyring = keyring.rotate(view.now_ns)
    if depth is not Depth.TERM:
        date_ns = 0 if may_have_rival else max(view.wall_ns, view.now_ns)  # The wall clock may have gone back.
        keyring = keyring.with_epoch(is_full=depth is Depth.FULL_EPOCH, date_ns=date_ns, wall_ns=view.wall_ns)
    view.transaction.put(KEYRING_KEY, wrap_keyring(new_root_key or root_key, keyring))
    if new_root_key is not None:
        keys.use(new_root_key, keyring)
    close_earlier_terms(view, keyring)  # for batch tokens; see `batch_keys.py`
    if ends_batch_tokens or depth is Depth.FULL_EPOCH:
        revoke_batch_tokens(view, keyring.active)
    _cluster(view).put(ENCRYPTION_COUNT, EncryptionCount(keyring.active, 0))
    emit(view.root, "keyring/rotate", "sys/key-status", term=keyring.active)
    return root_key


def restore_count(view: StateView, keys: Keys) -> None:
    """Continue the barrier's count from the stored one, when a node becomes active."""
    written = _cluster(view).get(ENCRYPTION_COUNT, EncryptionCount)
    barrier = keys.barrier
    if written is not None and written.key_term == barrier.keyring.active:
        barrier.encryption_count = max(barrier.encryption_count, written.count)


def rotation_step(view: StateView, keys: Keys) -> int:
    """Do one piece of background work on the keys; return 1 if there was any, and otherwise 0.

    It does the first of these that is due: rotate, store the public key of the unseal key (`unseal_public_key.py`), delete
    the expired response of a rekey (`rekey_results.py`), or store the count of encrypted records.
    """
    config = read_config(view)
    barrier = keys.barrier
    age_seconds = (view.now_ns - barrier.keyring.terms[barrier.keyring.active].install_time_ns) // NANOSECONDS
    is_old = 0 < config.interval_seconds <= age_seconds
    if config.enabled and (is_old or barrier.encryption_count >= config.max_operations):
        rotate(view, keys)
        return 1
    if store_public_key(view, keys) or forget_result(view, keys):
        return 1
    written = _cluster(view).get(ENCRYPTION_COUNT, EncryptionCount)
    known = written.count if written is not None and written.key_term == barrier.keyring.active else 0
    if barrier.encryption_count - known < COUNT_STEP:
        return 0
    _cluster(view).put(ENCRYPTION_COUNT, EncryptionCount(barrier.keyring.active, barrier.encryption_count))
    return 1


def _cluster(view: StateView) -> Records:
    return view.area(AREA_CLUSTER)
