"""Bundles: a base and the segments after it, unchanged, as one file that is accepted wherever a snapshot is.

    "CNCLBDL" | version (1 byte) | `Contents` (5 times 8) | CRC-32C of all that (4) | base | each segment after its length (4)

An archive holds *bases*, which are snapshots, and numbered *segments* with the log entries after them (`segment.py`). A
replay applies those entries to the base, up to a chosen date or index, the *cut*. `fetch` downloads the objects that one cut
needs into a bundle; `read_contents` and `read_segments` read it again.

A bundle is made without keys, so its `Contents` have no *tag*, the MAC that each segment has. But somebody who edits them can
only select another state that the cluster had: there is at least one segment, and the last one authenticates the others and
the base.
"""

import asyncio
import contextlib
import hashlib
import os
import struct
from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterator
from itertools import islice
from typing import IO, Final, NamedTuple

from conclave.storage.archive.catalog import Archive, Plan
from conclave.storage.archive.segment import SEGMENT_BYTES_MAX, Base, Segment
from conclave.storage.archive.times import Times
from conclave.storage.checksums import checksum
from conclave.storage.errors import Corrupt, UnsupportedFormat

DOWNLOADS_MAX: Final = 16
"""Segments that are downloaded at a time; about 80 MiB if all are full."""
SEGMENT_COST_BYTES: Final = 64 << 10
"""For the progress, a segment counts like this much of a base."""
MAGIC: Final = b"CNCLBDL\x01"
_CONTENTS: Final = struct.Struct(">5Q")
_LENGTH_BYTES: Final = 4
_BASE_OFFSET: Final = len(MAGIC) + _CONTENTS.size + 4


class Contents(NamedTuple):
    """The start of a bundle. `date_ns` and `last_index` are the cut, as in its `Plan`."""

    base_bytes: int
    first_segment: int
    last_segment: int
    date_ns: int
    last_index: int

    def encode(self) -> bytes:
        encoded = MAGIC + _CONTENTS.pack(*self)
        return encoded + checksum(encoded).to_bytes(4, "big")


async def fetch(
    archive: Archive, plan: Plan, progress: Callable[[int, int], None] = lambda _done, _total: None
) -> AsyncGenerator[bytes]:
    """Yield the bytes of a bundle. They are valid only if the iteration ends without an error.

    Raises:
        Corrupt: an object is missing, damaged, misplaced, or of another archive.
        ObjectStoreError: the store has failed.
    """
    base = plan.base
    digest = hashlib.sha256()
    contents = Contents(base.size_bytes, base.first_segment, plan.last.number, plan.date_ns, plan.last_index)
    done = 0
    total = base.size_bytes + len(plan.numbers) * SEGMENT_COST_BYTES
    yield contents.encode()
    async with contextlib.aclosing(archive.store.stream(base.name)) as pieces:
        async for piece in pieces:
            digest.update(piece)
            done += len(piece)
            if done > base.size_bytes:  # The object is too long, so `check_base` will reject it.
                break
            progress(done, total)
            yield piece
    check_base(base, digest.digest())
    chain = _Chain(contents)
    async with contextlib.aclosing(download(archive, plan.numbers)) as segments:
        async for segment in segments:
            chain.add(segment)
            if segment.header.number == plan.last.number and segment.header != plan.last:
                raise Corrupt(f"segment {plan.last.number} was replaced during the download")
            done += SEGMENT_COST_BYTES
            progress(done, total)
            yield len(segment.encoded).to_bytes(_LENGTH_BYTES, "big") + segment.encoded


async def fetch_or_advise(
    archive: Archive, plan: Plan, progress: Callable[[int, int], None] = lambda _done, _total: None
) -> AsyncGenerator[bytes]:
    """Like `fetch`, for an operator: a `Corrupt` also names the nearest dates that work."""
    try:
        async with contextlib.aclosing(fetch(archive, plan, progress)) as pieces:
            async for piece in pieces:
                yield piece
    except Corrupt as error:
        raise type(error)(f"{error}; {Times(await archive.periods(plan.last)).explain(plan.date_ns)}") from error


async def download(archive: Archive, numbers: range) -> AsyncGenerator[Segment]:
    """Yield segments in order, while the next ones are downloaded; raises like `Archive.require`."""
    # This generator starts a download only when a task is taken from it: `DOWNLOADS_MAX` at first, then one for each result.
    tasks = (asyncio.create_task(archive.require(number)) for number in numbers)
    running = deque(islice(tasks, DOWNLOADS_MAX))
    try:
        while running:
            yield await running.popleft()
            running.extend(islice(tasks, 1))
    finally:
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)


def check_base(base: Base, sha256: bytes) -> None:
    """Raise `Corrupt` unless a base has this checksum."""
    if sha256 != base.checksum:
        raise Corrupt(f"the base snapshot {base.name} is damaged or was replaced: its checksum is wrong")


def read_contents(source: IO[bytes]) -> Contents | None:
    """Return the contents of a file, and seek to its base; None for a pipe, or a file that is no bundle.

    Raises:
        Corrupt: they are damaged.
    """
    if not source.seekable():
        return None
    size_bytes = source.seek(0, os.SEEK_END)
    source.seek(0)
    start = source.read(_BASE_OFFSET)
    if not start.startswith(MAGIC[:-1]):  # The last byte of `MAGIC` is the version, which is compared next.
        source.seek(0)
        return None
    if start[: len(MAGIC)] > MAGIC:
        raise UnsupportedFormat("the file is damaged, or a newer version of Conclave has fetched it")
    # A short start is padded so that it unpacks. Encoding the result again checks its length, version and CRC at once.
    contents = Contents(*_CONTENTS.unpack_from(start.ljust(_BASE_OFFSET), len(MAGIC)))
    if start != contents.encode() or contents.first_segment > contents.last_segment:
        raise Corrupt("the start of the file is damaged")
    if _BASE_OFFSET + contents.base_bytes > size_bytes:
        raise Corrupt("the file is cut short in its base snapshot")
    return contents


def read_segments(source: IO[bytes], contents: Contents) -> Iterator[Segment]:
    """Yield the segments of a bundle, and check everything about them that needs no key; raises `Corrupt`."""
    source.seek(_BASE_OFFSET + contents.base_bytes)
    chain = _Chain(contents)
    for number in range(contents.first_segment, contents.last_segment + 1):
        length = int.from_bytes(source.read(_LENGTH_BYTES), "big")
        if not 0 < length <= SEGMENT_BYTES_MAX or len(encoded := source.read(length)) < length:
            raise Corrupt(f"the file is damaged or cut short at segment {number}")
        segment = Segment(encoded, number)
        chain.add(segment)
        yield segment
    if source.read(1):
        raise Corrupt("the file has extra data after its last segment")


class _Chain:
    """Checks that segments lead without a gap from the base, which the last segment names, to the cut."""

    def __init__(self, contents: Contents) -> None:
        self._contents = contents
        self._previous: Segment | None = None
        self._after_index = 0  # The entries of the first segment come after this index.

    def add(self, segment: Segment) -> None:
        """Check the next segment against the previous one, and with the last segment, the whole chain; raises `Corrupt`."""
        header = segment.header
        contents = self._contents
        if self._previous is None:
            self._after_index = header.after_index
        else:
            segment.check_link(self._previous)
            if header.is_reset or header.after_index != self._previous.header.last.index:
                raise Corrupt(f"entries are missing before segment {header.number}")
            # A key term is the number of the barrier's key behind a tag. Terms never go back, so a key that was rotated out
            # cannot vouch for later segments.
            if not self._previous.header.next_key_term <= header.key_term <= header.next_key_term:
                raise Corrupt(f"segment {header.number} has a wrong tag: its key term had ended")
        self._previous = segment
        if header.number != contents.last_segment:
            return
        starts_at_base = header.base.first_segment == contents.first_segment
        covers_index = self._after_index <= header.base.index <= contents.last_index <= header.last.index
        covers_date = header.since_ns <= contents.date_ns <= header.until_ns
        if not (starts_at_base and covers_index and covers_date):
            raise Corrupt(
                f"segments {contents.first_segment} to {header.number} do not lead from the base snapshot to that time"
            )
