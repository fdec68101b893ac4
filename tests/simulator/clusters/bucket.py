"""A bucket in memory. It stands in for `S3Store`, and belongs to the world: no node's crash or freeze stops it."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterable, Callable, Sequence
from enum import Enum
from functools import partial
from pathlib import PurePath
from random import Random
from typing import Final, override

from conclave.storage.archive.objects import STEP_SECONDS_MAX, ObjectStore, Stamp
from conclave.storage.archive.segment import Segment
from conclave.storage.errors import ObjectStoreError
from tests.simulator.nodes.loop import VirtualLoop

FILE_PREFIX: Final = "archive"
LATENCY_SECONDS_MAX: Final = 0.02
REFUSED: Final = "connection refused"


class Link(Enum):
    """The way from a cluster to the bucket."""

    WORKING = "working"
    REFUSED = "refused"
    STALLED = "stalled"  # requests vanish
    ONE_WAY = "one way"  # requests take effect, and their responses are lost


class Bucket(ObjectStore):
    """The objects of one archive.

    Args:
        link: returns that of the calling process.
        on_segment: is told of each segment, at the moment at which it is stored.
    """

    def __init__(
        self, loop: VirtualLoop, random: Random, link: Callable[[], Link], on_segment: Callable[[Segment], None]
    ) -> None:
        self.objects: dict[str, bytes] = {}
        self._stamps: dict[str, Stamp] = {}
        self._loop = loop
        self._random = random
        self._link = link
        self._on_segment = on_segment

    async def _call[T](self, action: Callable[[], T]) -> T:
        """Perform a request. Once it is sent, it takes effect, whatever becomes of its sender."""
        if (link := self._link()) is not Link.WORKING:
            if link is Link.ONE_WAY:
                self._loop.in_world(self._latency(), action)
            await asyncio.sleep(STEP_SECONDS_MAX if link is Link.STALLED else self._latency())
            raise ObjectStoreError(f"{self.url()}: {REFUSED if link is Link.REFUSED else 'no response'}")
        response: asyncio.Future[T] = self._loop.create_future()

        def respond(result: T) -> None:
            if not response.done():
                response.set_result(result)

        self._loop.in_world(self._latency(), lambda: self._loop.in_world(self._latency(), partial(respond, action())))
        return await response

    def _latency(self) -> float:
        return self._random.uniform(0.001, LATENCY_SECONDS_MAX)

    def copy(self) -> Bucket:
        """Return the objects of this moment, for a checker. Requests to them take no time."""
        copy = _InstantBucket(self._loop, self._random, self._link, self._on_segment)
        copy.objects, copy._stamps = dict(self.objects), dict(self._stamps)
        return copy

    def put(self, name: str, data: bytes) -> None:
        """Store an object at once."""
        self.objects[name], self._stamps[name] = data, Stamp(len(data), round(self._loop.world_time() * 1e9))

    def _names(self, directory: str, after: str, before: str = "") -> Sequence[str]:
        inside = (name for name in self.objects if name.rpartition("/")[0] == directory.rstrip("/"))
        return sorted(name for name in inside if after < name and (not before or name < before))

    def _create(self, name: str, data: bytes) -> bool:
        if name in self.objects:
            return False
        self.put(name, data)
        if name.endswith(".seg"):
            self._on_segment(Segment(data, int(PurePath(name).stem)))
        return True

    @override
    def url(self, name: str = "") -> str:
        return f"s3://bucket/{name}".rstrip("/")

    @override
    async def create(self, name: str, data: bytes, sha256: str = "") -> bool:
        return await self._call(partial(self._create, name, data))

    @override
    async def upload(self, name: str, pieces: AsyncIterable[bytes]) -> None:
        await self._call(partial(self.put, name, b"".join([piece async for piece in pieces])))

    @override
    async def read(self, name: str) -> bytes | None:
        return await self._call(lambda: self.objects.get(name))

    @override
    async def check_readable(self, name: str) -> None:
        await self.read(name)

    @override
    async def stream(self, name: str) -> AsyncGenerator[bytes]:
        if (content := await self.read(name)) is None:
            raise ObjectStoreError(f"{self.url(name)} does not exist")
        yield content

    @override
    async def list(self, directory: str = "", *, after: str = "", before: str = "") -> dict[str, int]:
        return await self._call(lambda: {it: len(self.objects[it]) for it in self._names(directory, after, before)})

    @override
    async def pages(self, directory: str = "", *, after: str = "") -> AsyncGenerator[dict[str, Stamp]]:
        yield await self._call(lambda: {name: self._stamps[name] for name in self._names(directory, after)})

    @override
    async def delete(self, names: Sequence[str]) -> None:
        await self._call(lambda: [self.objects.pop(name, None) for name in names])


class _InstantBucket(Bucket):
    @override
    async def _call[T](self, action: Callable[[], T]) -> T:
        return action()
