"""Errors of the storage package.

These are faults of the disk, the data or the keys; a mistake of the caller is an assertion or a `ValueError`. Their messages
never contain a key, a value or a record's name.
"""

from typing import TypeGuard


class StorageError(Exception):
    """Base class of all errors of this package."""


class Corrupt(StorageError):
    """Data on disk is corrupt: a checksum, an authentication tag or a layout is wrong. Never repaired by truncation."""


class UnsupportedFormat(Corrupt):
    """The data is intact, but this program cannot read it; for example, a newer version wrote it."""


def is_corruption(error: BaseException) -> TypeGuard[Corrupt]:
    """Tell whether an error means that data on this node's disk is corrupt."""
    return isinstance(error, Corrupt) and not isinstance(error, UnsupportedFormat)


class Full(StorageError):
    """The disk or the LMDB map is full, or no file descriptor is free. Nothing was written; it can be retried."""


class Fenced(StorageError):
    """A write or sync failed, so the content of the disk is unknown. Nothing more is written until a restart."""


class InUse(StorageError):
    """Another process (or another object of this one) has the directory open."""


class NotCreated(StorageError):
    """A process that only reads another's directory has opened it before the owner finished creating it. It holds no data."""


class Compacted(StorageError):
    """The requested entry has been compacted away."""


class NotInLog(StorageError):
    """The requested entry is not in the log yet."""


class LimitExceeded(StorageError):
    """A value, name or write set exceeds its limit; nothing was changed."""


class NotWritable(StorageError):
    """A write was attempted in a read-only transaction."""


class TransactionClosed(NotWritable):
    """A write was attempted in a transaction that takes no more changes; it would have been lost."""


class WrongKey(StorageError):
    """Decryption failed with this unseal key or root key."""


class KeyExhausted(StorageError):
    """The keyring's active key has encrypted its limit of records; rotate the keyring first."""


class InvalidShares(StorageError):
    """These key shares cannot be combined; the message says why."""


class InvalidSealConfig(StorageError):
    """The seal configuration is invalid; the message says why."""


class SnapshotMismatch(StorageError):
    """A chunk does not belong to the snapshot that is being installed; the installation starts again."""


class ObjectStoreError(StorageError):
    """The directory or bucket of an archive has failed, or its settings are invalid."""


class ConditionUnsupported(ObjectStoreError):
    """A bucket rejects conditional writes."""


class InColdStorage(ObjectStoreError):
    """An object cannot be read until the bucket's provider has restored it."""


class ReadDenied(ObjectStoreError):
    """A bucket responds and has an object, but denies access to it, or lacks its KMS key."""


class NotArchived(StorageError):
    """An archive does not have the state of the requested time."""
