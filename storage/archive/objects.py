"""The interface of the place that holds an archive. `directory.py` and `conclave/providers/aws/s3/` implement it.

An *archive* is a continuous backup. Its objects are snapshots, and *segments* with the log entries between them
(`segment.py`). Their names are paths, so they can be listed by directory.
"""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Sequence
from typing import Final, NamedTuple, Protocol

from conclave.storage.errors import ObjectStoreError

STEP_SECONDS_MAX: Final = 15.0
"""The deadline of a small request, or of one piece of a download. SeaweedFS can stall for several seconds."""
BYTES_PER_SECOND_MIN: Final = 256 << 10
"""The deadline of an upload grows with its size, at this rate."""
PIECE_BYTES: Final = 256 << 10
"""The size of the pieces in which large objects are read."""
DELETE_DENIED: Final = "allow deletions, or set append_only=true"
"""The advice in the error of a store that refuses to delete."""
PAGE_NAMES_MAX: Final = 1000
"""S3's limit for one page of a listing."""


class Stamp(NamedTuple):
    """What a listing tells of an object. `stored_ns` is of the store's clock, and changes when the object is replaced."""

    size_bytes: int
    stored_ns: int
    is_cold: bool = False  # The provider has moved it to cold storage, so a read may raise `InColdStorage`.


class ObjectStore(Protocol):
    """Named objects, each of which appears whole or not at all.

    Each call has a deadline, and raises `ObjectStoreError`. A write that fails may still take effect later.
    """

    def url(self, name: str = "") -> str:
        """Return the URL of an object, or of the store."""

    async def create(self, name: str, data: bytes, sha256: str = "") -> bool:
        """Store an object durably; return False if its name is taken. A known `sha256` spares S3 the hashing."""

    async def upload(self, name: str, pieces: AsyncIterable[bytes]) -> None:
        """Store an object of any size durably. Its name must be new: a store may reject an existing one, or overwrite it."""

    async def upload_sample(self, name: str, data: bytes) -> Sequence[str]:
        """Test the store with a small object, and return warnings about the store.

        The object is stored with the same requests as the largest ones: in S3, as an upload in parts.
        """
        await self.upload(name, one_piece(data))
        return ()

    async def read(self, name: str) -> bytes | None:
        """Return an object, cut short if it is longer than any segment; None if it does not exist."""

    async def check_readable(self, name: str) -> None:
        """Raise if an object exists but cannot be read. This reads only its first byte."""

    def stream(self, name: str) -> AsyncGenerator[bytes]:
        """Yield an object of any size in pieces."""

    async def list(self, directory: str = "", *, after: str = "", before: str = "") -> dict[str, int]:
        """Return the sizes of a directory's objects by their full names, in order; optionally only between two names."""

    def pages(self, directory: str = "", *, after: str = "") -> AsyncGenerator[dict[str, Stamp]]:
        """Like `list`, for a directory of any size: yield the objects in order, with one request for each page."""

    async def delete(self, names: Sequence[str]) -> None:
        """Delete those of the objects that exist."""


async def one_piece(data: bytes) -> AsyncIterator[bytes]:
    yield data


@contextlib.asynccontextmanager
async def deadline(failure: str, size_bytes: int = 0) -> AsyncIterator[asyncio.Timeout]:
    """Limit the time of a step that writes this much; `failure` begins the error's message."""
    seconds = STEP_SECONDS_MAX + size_bytes / BYTES_PER_SECOND_MIN
    try:
        async with asyncio.timeout(seconds) as timeout:
            yield timeout
    except TimeoutError:
        raise ObjectStoreError(f"{failure}: no response within {seconds:.0f} seconds") from None
