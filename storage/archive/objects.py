"""The interface of the place that holds an archive. `directory.py` and `s3.py` implement it."""

import asyncio
import contextlib
import os
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Sequence
from typing import Final, Protocol

from conclave.storage.errors import ConditionUnsupported, ObjectStoreError

STEP_SECONDS_MAX: Final = 15.0
"""The deadline of a small request, or of one piece of a download. SeaweedFS can stall for several seconds."""
BYTES_PER_SECOND_MIN: Final = 256 << 10
"""The deadline of an upload grows with its size, at this rate."""
PIECE_BYTES: Final = 256 << 10


class ObjectStore(Protocol):
    """Named objects, each of which appears whole or not at all.

    Each call has a deadline, and raises `ObjectStoreError`. A write that fails may still take effect later.
    """

    def url(self, name: str = "") -> str:
        """Return the URL of an object, or of the store."""

    async def create(self, name: str, data: bytes) -> bool:
        """Store an object durably; return False if its name is taken."""

    async def upload(self, name: str, pieces: AsyncIterable[bytes]) -> None:
        """Store an object of any size durably, without a condition."""

    async def read(self, name: str) -> bytes | None:
        """Return an object, cut short if it is longer than any segment; None if it does not exist."""

    def stream(self, name: str) -> AsyncGenerator[bytes, None]:
        """Yield an object of any size in pieces."""

    async def list(self, directory: str = "", *, after: str = "", before: str = "") -> dict[str, int]:
        """Return the sizes of a directory's objects by their full names, in order; optionally only between two names."""

    async def delete(self, names: Sequence[str]) -> None:
        """Delete those of the objects that exist."""


async def probe(store: ObjectStore) -> bool:
    """Try each kind of request, and return whether the store rejects the creation of an object that exists.

    Raises:
        ObjectStoreError: the store cannot hold an archive.
    """
    name = f"probe-{os.urandom(8).hex()}"
    await store.list()  # first, because the errors of an upload to S3 do not name the network fault
    await store.upload(name, one_piece(b"first"))
    try:
        if name not in await store.list() or await store.read(name) != b"first":
            raise ObjectStoreError(f"{store.url()} does not return an object that it has just stored")
        return not await store.create(name, b"second") and await store.read(name) == b"first"
    except ConditionUnsupported:
        return False
    finally:
        await store.delete([name])


async def one_piece(data: bytes) -> AsyncIterator[bytes]:
    yield data


@contextlib.asynccontextmanager
async def deadline(failure: str, size_bytes: int = 0) -> AsyncIterator[None]:
    """Limit the time of a step that writes this much; `failure` begins the error's message."""
    seconds = STEP_SECONDS_MAX + size_bytes / BYTES_PER_SECOND_MIN
    try:
        async with asyncio.timeout(seconds):
            yield
    except TimeoutError:
        raise ObjectStoreError(f"{failure}: no response within {seconds:.0f} seconds") from None
