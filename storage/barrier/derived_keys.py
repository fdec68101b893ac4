"""The keys of cookies and of the audit chain: one of each for every epoch. Pure.

An *epoch* begins with a rotation that must lock out the holders of earlier keyrings, and has a random key (`keyring.py`).
Both keys derive from that key. Before the first epoch, they derive from the keyring's *name key*, which never changes. The
*audit chain* is the series of MACs that links the records of an audit log.

An epoch's id is a hash of its key. The number of its first key term would be ambiguous, because the same number can occur in
two histories of a cluster, as after a restore.

A *full* epoch is one that `operator rotate -all` has started. It ends all earlier cookie keys, so their cookies become
invalid. See docs/internals/adr/0047-key-epochs.md.
"""

from hashlib import blake2b, sha256
from typing import Final

from msgspec import Struct

from conclave.storage.barrier.keyring import Keyring

NO_EPOCH: Final = ""
"""The id of the time before the first epoch."""
# Personalization strings of BLAKE2b: each derives an independent value from the same key.
_PERSON_AUDIT_CHAIN: Final = b"conclave.audit"
_PERSON_COOKIE: Final = b"conclave.cookie"
_PERSON_ID: Final = b"conclave.epoch"


class CookieKeys(Struct, frozen=True):
    """The keys of a cluster's cookies.

    Attributes:
        fingerprint: of the cluster; it never changes.
        epoch: the id of the newest epoch.
        by_epoch: the key of each epoch (32 bytes), by its id; None if a full epoch has ended the key.
    """

    fingerprint: str
    epoch: str
    by_epoch: dict[str, bytes | None]

    def __repr__(self) -> str:
        return "CookieKeys()"

    @property
    def newest(self) -> bytes:
        key = self.by_epoch[self.epoch]
        assert key is not None, "only a later epoch ends a key"
        return key


def cookie_keys(keyring: Keyring) -> CookieKeys:
    first = _derive(keyring.name_key, _PERSON_COOKIE)
    keys: dict[str, bytes | None] = {NO_EPOCH: first}
    for epoch in keyring.epochs:
        if epoch.is_full:
            keys = dict.fromkeys(keys)  # The earlier ids stay known, but their keys become None.
        keys[_id_of(epoch.key)] = _derive(epoch.key, _PERSON_COOKIE)
    # The dict is in the order of the epochs, so its last id is that of the newest.
    return CookieKeys(sha256(first).hexdigest()[:8], next(reversed(keys)), keys)


def chain_keys(keyring: Keyring) -> dict[str, bytes]:
    """Return all keys of the audit chain by their epochs, the oldest first. No key ends, because old logs need them."""
    sources = {NO_EPOCH: keyring.name_key} | {_id_of(each.key): each.key for each in keyring.epochs}
    return {epoch: _derive(source, _PERSON_AUDIT_CHAIN) for epoch, source in sources.items()}


def newest_chain_key(keyring: Keyring) -> tuple[str, bytes]:
    """Return the epoch and the key for new audit records."""
    return chain_keys(keyring).popitem()


def epoch_ends_ns(keyring: Keyring) -> dict[str, int]:
    """Return the date at which each earlier epoch was followed by the next."""
    # The ids start with `NO_EPOCH`, and the dates with the first epoch. So each id is paired with the start of the next
    # epoch, and the newest id is left out.
    return dict(zip(chain_keys(keyring), (each.wall_ns for each in keyring.epochs), strict=False))


def derived_install_time_ns(keyring: Keyring) -> int:
    """Return the cluster's time at which the newest keys of both kinds were generated."""
    return (keyring.epochs[-1] if keyring.epochs else keyring.terms[min(keyring.terms)]).install_time_ns


def _derive(source: bytes, person: bytes) -> bytes:
    return blake2b(digest_size=32, key=source, person=person).digest()


def _id_of(epoch_key: bytes) -> str:
    return _derive(epoch_key, _PERSON_ID)[:8].hex()
