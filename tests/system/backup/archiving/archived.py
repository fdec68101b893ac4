"""A node in memory with an archive in a directory."""

import asyncio
import contextlib
import io

from conclave.sdk.engine import Response
from conclave.storage.archive.bundle import fetch
from conclave.storage.archive.catalog import Archive
from conclave.storage.archive.directory import DirectoryStore
from conclave.storage.archive.replay import Replay
from conclave.storage.errors import NotArchived
from tests.support.fakes import data_of, started_vault
from tests.system.snapshot_files import written

CONFIG, STATUS = (f"sys/storage/raft/snapshot-auto/{part}/main" for part in ("config", "status"))
HOUR = 3600


class Archived:
    def __init__(self, fake, allowed):
        self.fake, self.path, self.archives = fake, allowed / "main", fake.node.archives
        self.archives.allowed_paths = [allowed]
        self.archive = Archive(DirectoryStore(self.path), "vault-snapshot")
        self.fields = {"storage_type": "local", "path_prefix": str(self.path), "interval": "1h", "retain": 9}

    async def configure(self, **fields):
        outcome = await self.fake.write(CONFIG, self.fields | {"sync_interval": "10ms"} | fields)
        assert isinstance(outcome, Response), outcome

    async def status(self, condition=lambda _: True, **expected):
        """Wait for a status."""
        for _ in range(4000):
            status = data_of(await self.fake.read(STATUS))
            if condition(status) and expected.items() <= status.items():
                return status
            await asyncio.sleep(0.005)
        raise AssertionError(status)

    async def write(self, value):
        """Write at a new time; return that with all records."""
        self.fake.clock.advance(1)
        await written(self.fake, value)
        await self.fake.store.flush_up_to(self.fake.overlay.applied_index)
        with contextlib.closing(self.fake.overlay.open_reader()) as reader:
            moment = self.fake.store.wall_ns(), dict(reader.pairs())
        self.fake.clock.advance(1)
        return moment

    async def caught_up(self):
        index = self.fake.overlay.applied_index
        await self.archives.flush()
        return await self.status(lambda it: it["archived_index"] >= index, state="running")

    async def next_base(self):
        before = (await self.status())["last_snapshot_url"]
        self.fake.clock.advance(HOUR)
        return await self.status(lambda it: it["last_snapshot_url"] != before)

    async def restores(self, *moments):
        """Tell whether the archive gives exactly these results of `write`."""
        for date_ns, records in moments:
            file = b"".join([piece async for piece in fetch(self.archive, await self._plan(date_ns))])
            with Replay(io.BytesIO(file), self.path.parent) as replay:
                if {key: value for pairs in replay.records() for key, value in pairs} != records:
                    return False
        return True

    async def _plan(self, date_ns):
        """The clock stands still during a write. If a segment ends at that time, the write gets the next nanosecond."""
        with contextlib.suppress(NotArchived):
            return await self.archive.find(date_ns and date_ns + 1)
        return await self.archive.find(date_ns)

    def files(self, suffix):
        return sorted(self.path.rglob(f"*.{suffix}"))


@contextlib.asynccontextmanager
async def archived(allowed, **fields):
    async with started_vault() as fake:
        node = Archived(fake, allowed)
        await node.configure(**fields)
        await node.archives.flush()
        yield node
    await node.archives.stop()
