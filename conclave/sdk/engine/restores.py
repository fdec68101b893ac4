"""What an engine declares in `Engine.compared`, so that a restore names the credentials and keys that it sets back.

Restoring a snapshot replaces today's records, the *live* ones, with older ones. That can do harm outside the cluster. If the
mount has changed a password in a database since the snapshot, the restored record has one that no longer works. The record is
*set back*. An engine declares such records, and the values in them that matter:

    from conclave.sdk.engine.restores import Compared, Loss

    class Tickets(Engine):
        compared = (Compared(Loss.ROOT_CREDENTIALS, "config", Config, lambda config: [config.password]),)

Usually, a record is set back if the live one has a value that the snapshot's lacks. For a `Loss` with `works_again`, it is
the other way round: the snapshot has a value that has ended since, such as a used secret id, and the restore makes it valid
again. Values are compared, and never shown. All other records that differ are only counted.

If the engine rotates the credential, add `rotated`, so that a restore keeps the newer one. `engines/database/restores.py` is
an example.
"""

from collections.abc import Callable, Hashable, Iterable
from enum import StrEnum
from typing import Any, Final

from msgspec import Struct, structs

from conclave.sdk.engine.storage import Storage


class Loss(StrEnum):
    """What is lost with a record's values."""

    ROOT_CREDENTIALS = "root_credentials"  # with which the mount logs in
    STATIC_CREDENTIALS = "static_credentials"  # which it hands out
    KEY_VERSIONS = "key_versions"
    REVOKED_CERTIFICATES = "revoked_certificates"
    OLD_LOGINS = "old_logins"  # with which clients log in
    DISABLED_ENTITIES = "disabled_entities"
    USED_SECRET_IDS = "used_secret_ids"  # noqa: S105  (a kind)
    USED_PASSWORDS = "used_passwords"  # for one use
    RETIRED_KEYS = "retired_keys"

    @property
    def works_again(self) -> bool:
        """Whether the harm is that a value works again: it has ended since the snapshot, so only the snapshot has it."""
        return self in _WORKING_AGAIN


_WORKING_AGAIN: Final = frozenset(
    {Loss.OLD_LOGINS, Loss.DISABLED_ENTITIES, Loss.USED_SECRET_IDS, Loss.USED_PASSWORDS, Loss.RETIRED_KEYS}
)


class Rotated(Struct, frozen=True):
    """How a restore keeps a credential that the mount rotates.

    Attributes:
        logins: gets the storage and the record; returns each pair of a user and an address that the secret is for.
            The live secret is kept only if the snapshot's record has such pairs, and the live record has them all.
        merge: gets the live record and the snapshot's; returns the snapshot's with the live secret. See `taking`.
        tasks: gets the record's path below the directory, and the record; returns the tasks that finish its rotation, or
            their directory. They run after the restore, and records with their names are kept.
        unfinished: returns those of the record's values that belong to a rotation in progress, such as the next password.
        rotated_ns: returns the time of the record's last rotation. None for a `RootCredential`, whose schedule has it.
        descends: for a record that names no user. It gets the live storage, the snapshot's, and the snapshot's record,
            and tells whether only rotations have replaced that secret.
    """

    # A restore keeps the live secret if it is for the same `logins`, and is newer than the snapshot's:
    #
    #   the values   the live record's last rotation   the live secret is newer
    #   differ       is later                          if `descends`
    #   differ       has the same time                 if it has an `unfinished` value that the snapshot's record lacks
    #   are equal    is not earlier                    if one of its `tasks` has a record that the snapshot does not have
    #   any          is earlier                        never
    #
    # The restore then stores the result of `merge`, and plans the `tasks` (`system/backup/setbacks/kept_credentials.py`).
    logins: Callable[[Storage, Any], Iterable[Hashable]]
    merge: Callable[[Any, Any], Struct]
    tasks: Callable[[str, Any], Iterable[str]]
    unfinished: Callable[[Any], Iterable[Hashable]] = lambda _: ()
    rotated_ns: Callable[[Any], int] | None = None
    descends: Callable[[Storage, Storage, Any], bool] = lambda *_: True


def taking(*fields: str) -> Callable[[Any, Any], Any]:
    """Return a `Rotated.merge` that takes these fields from the live record."""
    return lambda live, restored: structs.replace(restored, **{name: getattr(live, name) for name in fields})


class Compared(Struct, frozen=True):
    """Records that clients or external systems depend on.

    Attributes:
        loss: the kind of harm if such a record is set back.
        path: of one record in the mount's storage, or of a directory ("key/") with records at any depth.
        values: returns the values of a record that matter; empty ones do not count.
        name: gets the record's path below the directory, and the record; returns its API path. By default, its storage path.
        expires_ns: returns the time from which a record does not count; 0: never.
        owners: yields the name of each subdirectory with that of its owner, such as a role. `name` then gets the owner's
            name instead of the path, and records without an owner do not count.
        rotated: lets a restore keep the newer credential.
    """

    loss: Loss
    path: str
    record_type: type[Struct]
    values: Callable[[Any], Iterable[Hashable]]
    name: Callable[[str, Any], str] | None = None
    expires_ns: Callable[[Any], int] | None = None
    owners: Callable[[Storage], Iterable[tuple[str, str]]] | None = None
    rotated: Rotated | None = None

    def covers(self, path: str) -> bool:
        """Tell whether this declares the record at a storage path."""
        return path.startswith(self.path) if self.path.endswith("/") else path == self.path

    def values_of(self, record: object, now_ns: int) -> set[Hashable]:
        """Return the values that count; `record` is None if it does not exist."""
        if record is None:
            return set()
        expires_ns = self.expires_ns(record) if self.expires_ns else 0
        if 0 < expires_ns <= now_ns:
            return set()
        return set(filter(None, self.values(record)))

    def name_of(self, path: str, record: object) -> str:
        """Return the name of the record at a storage path, for a report."""
        return self.name(path.removeprefix(self.path), record) if self.name else path
