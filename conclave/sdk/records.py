"""Typed records in a directory of the encrypted tree: the `Storage` of engines and of the core."""

import builtins
from collections.abc import Callable
from typing import Any, ClassVar, Final, overload

import msgspec
from msgspec import Struct

from conclave.storage.barrier.tree import Directory
from conclave.storage.errors import UnsupportedFormat

_encode = msgspec.msgpack.Encoder().encode


class _Decoders(dict[type, Callable[[bytes], Any]]):
    """The decoder of each type of record, created at its first use; it raises `UnsupportedFormat`."""

    def __missing__(self, as_type: type) -> Callable[[bytes], Any]:
        decoder = self[as_type] = _new_decoder(as_type)
        return decoder


_decoders: Final = _Decoders()


class Records:
    """One directory, read and written as bytes or as msgpack structs."""

    __slots__ = ("directory",)

    whole_list_names_max: ClassVar[int | None] = None
    """`list` fails on a larger directory. Only `conclave.testing` sets it."""

    def __init__(self, directory: Directory) -> None:
        self.directory = directory

    @overload
    def get(self, path: str) -> bytes | None: ...
    @overload
    def get[T](self, path: str, as_type: type[T]) -> T | None: ...
    def get[T](self, path: str, as_type: type[T] | None = None) -> bytes | T | None:
        """Return the record at `path`, decoded if a type is given; None if it does not exist.

        Raises:
            Corrupt: the record cannot be decrypted.
            UnsupportedFormat: it cannot be decoded.
        """
        stored = self.directory.get(path)
        return stored if stored is None or as_type is None else _decoders[as_type](stored)

    def recall[T](self, path: str, as_type: type[T]) -> T | None:
        """Return the record at `path` like `get`, but cached while it stays the same; for frequently read records.

        With `bytes`, it is the raw record. The caller must not change the result or its contents.
        """
        return self.directory.derived(path, _decoders[as_type])

    def revision(self, path: str) -> str:
        """Return a text that changes with each write of a record, and tells nothing about it; "" if it does not exist."""
        return self.directory.revision(path)

    def exists(self, path: str) -> bool:
        """Whether `path` has a record, without decrypting it."""
        return self.directory.exists(path)

    def put(self, path: str, value: bytes | Struct) -> None:
        """Store bytes as they are, a struct as msgpack."""
        self.directory.put(path, value if isinstance(value, bytes) else _encode(value))

    def delete(self, path: str) -> bool:
        """Remove a record; return False if it does not exist."""
        return self.directory.delete(path)

    def list(self, path: str = "", *, after: str = "", limit: int | None = None) -> builtins.list[str]:
        """Return the sorted names in a directory; sub-directories have a trailing slash."""
        # Within this class, `list` names this method, so annotations spell the type `builtins.list`.
        return self.directory.list(path, after=after, limit=limit, size_max=self.whole_list_names_max)


def _new_decoder[T](as_type: type[T]) -> Callable[[bytes], T]:
    if as_type is bytes:
        return as_type  # `bytes(stored)` is the raw record.
    decode = msgspec.msgpack.Decoder(as_type).decode

    def decode_record(stored: bytes) -> T:
        try:
            return decode(stored)
        except msgspec.ValidationError as error:
            raise UnsupportedFormat(f"a record is not a {as_type.__name__}: {error}") from error

    return decode_record


class WatchedRecords(Records):
    """Notes the paths that are read, so that a later request can tell whether their records have changed.

    `paths` gets those of `get`, `recall` and `list`; a listed directory ends with a slash. `exists` is not noted.
    """

    __slots__ = ("paths",)

    def __init__(self, records: Records) -> None:
        super().__init__(records.directory)
        self.paths: list[str] = []

    def get(self, path: str, as_type: Any = None) -> Any:
        self.paths.append(path)
        return super().get(path, as_type)

    def recall(self, path: str, as_type: Any) -> Any:
        self.paths.append(path)
        return super().recall(path, as_type)

    def list(self, path: str = "", *, after: str = "", limit: int | None = None) -> builtins.list[str]:
        self.paths.append(path.rstrip("/") + "/")
        return super().list(path, after=after, limit=limit)
