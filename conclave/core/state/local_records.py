"""The *local* records: those that describe one cluster, such as its seal and the keys of its members.

Replication copies a primary's records to its secondaries, but each cluster must keep its own local records. So a secondary
skips the local records of its primary, and the only records that it writes itself are local ones.

Most of them have a name in `AREA_CLUSTER`, one of the core's directories, and their storage keys are hashed with the
keyring's name key. Those of archives and replication have *fixed* storage keys instead, so that they can be found without
the keyring.
"""

from hashlib import blake2b
from typing import Final

from msgspec import msgpack

from conclave.core.state.clock import ACCEPTED, GAPS
from conclave.core.state.view import AREA_CLUSTER, StateView, area_id
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.seal import CLEAR_DIRECTORY

ARCHIVES_KEY: Final = blake2b(b"settings", digest_size=32, person=b"conclave.archive").digest()
REPLICATION_DIRECTORY: Final = blake2b(b"directory", digest_size=16, person=b"conclave.replica").digest()

# The names of records in `AREA_CLUSTER`.
AUTHORITY_KEY: Final = "authority-key"
AUTOPILOT_RULES: Final = "autopilot"
CLUSTER_INFO: Final = "info"
JOIN_KEY: Final = "join-key"
LISTENER_CA: Final = "listener-ca"
RECOVERY_KEYS_BACKUP: Final = "recovery-keys-backup"
REKEY_RESULT: Final = "last-answer"
ROOT_KEYS: Final = "root-keys"
UNSEAL_KEYS_BACKUP: Final = "unseal-keys-backup"
UNSEAL_PUBLIC_KEY: Final = "unseal-lock"

MEMBER_SECRETS: Final = (JOIN_KEY, UNSEAL_PUBLIC_KEY, AUTHORITY_KEY, ROOT_KEYS, REKEY_RESULT, LISTENER_CA)
"""The root key wraps them: see `core/seal/member_secrets.py`."""
OWN_RECORDS: Final = (*MEMBER_SECRETS, ACCEPTED, GAPS)
"""The cluster's own records, which a restore does not replace. `ACCEPTED` and `GAPS` are about its clocks."""
SHARE_BACKUPS: Final = (UNSEAL_KEYS_BACKUP, RECOVERY_KEYS_BACKUP)
"""The backups of key shares. A restore that keeps the cluster's shares keeps these records, too. If the cluster lacks one, it
was deleted on purpose, so the snapshot's copy is left out."""
LOCAL_NAMES: Final = (*OWN_RECORDS, *SHARE_BACKUPS, CLUSTER_INFO, AUTOPILOT_RULES)
"""All local records of `AREA_CLUSTER`."""


class LocalKeys:
    """The storage keys of all local records, under the name key of one barrier."""

    def __init__(self, barrier: Barrier) -> None:
        self._keys = {ARCHIVES_KEY, *(cluster_key(barrier, name) for name in LOCAL_NAMES)}

    def __contains__(self, key: bytes) -> bool:
        return key in self._keys or key.startswith((CLEAR_DIRECTORY, REPLICATION_DIRECTORY))


def cluster_key(barrier: Barrier, name: str) -> bytes:
    """Return the storage key of a record of `AREA_CLUSTER`."""
    return barrier.child_key(area_id(barrier, AREA_CLUSTER), name.encode())


def replication_key(name: str) -> bytes:
    """Return the fixed storage key of a record in `REPLICATION_DIRECTORY`."""
    return REPLICATION_DIRECTORY + blake2b(name.encode(), digest_size=16, person=b"conclave.replica").digest()


CONSENSUS_KEY: Final = replication_key("consensus")
"""The Raft term and the consensus id, by which `system/backup/lost_writes.py` notices that writes may have been lost."""
RECEIVED_TIME_KEY: Final = replication_key("time of the primary")
"""On a secondary: the time of the last entry from its primary."""


def read_fixed[T](view: StateView, key: bytes, as_type: type[T]) -> T | None:
    """Return the record with a fixed storage key; None if it does not exist."""
    stored = view.transaction.get(key)
    return None if stored is None else msgpack.decode(view.barrier.decrypt_record(key, stored), type=as_type)


def store_fixed(view: StateView, key: bytes, record: object) -> None:
    """Replace the record with a fixed storage key; None deletes it."""
    if record is None:
        view.transaction.delete(key)
    else:
        view.transaction.put(key, view.barrier.encrypt_record(key, msgpack.encode(record)))
