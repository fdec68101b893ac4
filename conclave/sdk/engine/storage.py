"""The storage of a mount, as an engine sees it. `sdk/records.py` implements it."""

from typing import Protocol, overload

from msgspec import Struct


class Storage(Protocol):
    """A part of the encrypted tree: a mount's storage, or a directory in it."""

    @overload
    def get(self, path: str) -> bytes | None: ...
    @overload
    def get[T](self, path: str, as_type: type[T]) -> T | None: ...
    def recall[T](self, path: str, as_type: type[T]) -> T | None:
        """Return a record like `get`, but cached while it stays the same; the caller must not change it.

        If `as_type` is `bytes`, it returns the record without decoding it.

        Use it for frequently read records that may stay in memory unencrypted: settings and keys, not clients' secrets.
        """

    def revision(self, path: str) -> str:
        """Return a text that changes with each write of a record, and tells nothing about it; "" if it does not exist.

        It also changes when a key rotation encrypts the record again.
        """

    def exists(self, path: str) -> bool:
        """Whether a record exists, without decrypting it; with a trailing slash, whether a directory has any content."""

    def put(self, path: str, value: bytes | Struct) -> None:
        """Store bytes, or a struct as msgpack."""

    def delete(self, path: str) -> bool:
        """Remove a record; return False if it does not exist."""

    def list(self, path: str = "", *, after: str = "", limit: int | None = None) -> list[str]:
        """Return the sorted names in a directory; sub-directories have a trailing slash.

        It reads the whole directory in one step, even with a `limit`, so the engine must keep that directory small. In tests,
        it fails beyond 4,096 names. For directories of any size, use `names_in` or `list_names` of `sdk/listing.py`.
        """
