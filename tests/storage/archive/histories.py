"""Writes archives as a cluster does, and remembers the state of each date."""

import asyncio
from collections import UserDict
from io import BytesIO
from itertools import count
from random import Random

from conclave.storage.archive.bundle import fetch_or_advise
from conclave.storage.archive.catalog import Archive
from conclave.storage.archive.objects import PAGE_NAMES_MAX, Stamp, one_piece
from conclave.storage.archive.replay import Replay
from conclave.storage.archive.segment import Position, entry_of, next_segment
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import DataKey, Keyring
from conclave.storage.barrier.seal import KEYRING_KEY
from conclave.storage.errors import InColdStorage
from conclave.storage.snapshot.archive import SEAL_LOCATION, write_file
from conclave.storage.state.memory import MemoryState
from conclave.storage.state.store import Applied
from conclave.storage.state.writeset import WriteSet

SECOND = 10**9
START = 1_800_000_000 * SECOND  # 2027-01-15T08:00:00Z
AHEAD = 3600 * SECOND


class StampedObjects(UserDict[str, bytes]):
    def __init__(self):
        super().__init__()
        self.stamps, self._clock = {}, count(1)

    def __setitem__(self, name, content):
        self.data[name], self.stamps[name] = content, Stamp(len(content), next(self._clock))


class MemoryStore:
    def __init__(self):
        self.objects, self.reads, self.listed = StampedObjects(), 0, 0

    def url(self, name=""):
        return f"memory:///{name}"

    async def create(self, name, data, _sha256=""):
        return self.objects.setdefault(name, data) is data

    async def upload(self, name, pieces):
        self.objects[name] = b"".join([piece async for piece in pieces])

    def move(self, names, *, is_cold=True):
        self.objects.stamps |= {name: self.objects.stamps[name]._replace(is_cold=is_cold) for name in names}

    def require_readable(self, name):
        if name in self.objects and self.objects.stamps[name].is_cold:
            raise InColdStorage("it is in cold storage")

    async def read(self, name):
        self.reads += 1
        self.require_readable(name)
        return self.objects.get(name)

    async def check_readable(self, name):
        self.require_readable(name)

    async def stream(self, name):
        self.require_readable(name)
        yield self.objects[name]

    async def list(self, directory="", *, after="", before=""):
        names = [
            name for name in self.objects if name.rpartition("/")[0] == directory and after < name < (before or "~")
        ]
        self.listed += len(names)
        return {name: len(self.objects[name]) for name in sorted(names)}

    async def pages(self, directory="", *, after=""):
        names = sorted(name for name in self.objects if name.rpartition("/")[0] == directory and after < name)
        stamps = [(name, self.objects.stamps[name]) for name in names]
        for start in range(0, len(names) or 1, PAGE_NAMES_MAX):
            yield dict(stamps[start : start + PAGE_NAMES_MAX])

    async def delete(self, names):
        for name in names:
            self.objects.pop(name, None)


class History:
    """Each write and each reset takes a second. The keyring is stored unwrapped."""

    def __init__(self, store=None, seed=0, prefix="vault"):
        self.store, self.random = store or MemoryStore(), Random(seed)
        self.archive = Archive(self.store, prefix)
        self.date_ns, self.index, self.head, self.owner = START - SECOND, 1, None, "first"
        self.entries, self.states = [], {}
        self.reset()

    def reset(self):
        """Replace the state by one with other keys."""
        self.keyring = Keyring(1, {1: DataKey(self.random.randbytes(32), 0)}, bytes(32))
        self.state = {KEYRING_KEY: self.keyring.encode(), **self._records(5)}
        self.date_ns += SECOND
        self.states[self.date_ns] = self.state
        self.sync(base=self.save(), reset_ns=self.date_ns)

    def _records(self, count):
        keys = [bytes([number]) * 32 for number in self.random.sample(range(30), count)]
        return {key: b"\1" + self.keyring.active.to_bytes(4, "big") + self.random.randbytes(30) for key in keys}

    def write(self, puts=None):
        puts = puts or self._records(self.random.randint(1, 3))
        deletes = [key for key in self._records(2) if key not in puts]
        self.date_ns, self.index = self.date_ns + SECOND, self.index + 1
        data = WriteSet(self.date_ns + AHEAD, list(puts.items()), deletes).encode()
        self.entries.append(entry_of(self.index, 1, data, AHEAD))
        self.state = {key: value for key, value in (self.state | puts).items() if key not in deletes}
        self.states[self.date_ns] = self.state

    def rotate(self):
        active = self.keyring.active + 1
        self.keyring = Keyring(active, self.keyring.terms | {active: DataKey(self.random.randbytes(32), 0)}, bytes(32))
        self.write({KEYRING_KEY: self.keyring.encode()})

    def snapshot(self):
        state, barrier = MemoryState(), Barrier(self.keyring)
        state.flush(self.state, Applied(self.index, 1, self.date_ns + AHEAD))
        state.refresh()
        pieces = write_file(
            state.open_reader(), bytes(16), encrypt_sums=lambda sums: barrier.encrypt_record(SEAL_LOCATION, sums)
        )
        return b"".join(pieces)

    def save(self):
        first = self.head.header.number + 1 if self.head else 1
        pieces, term = one_piece(self.snapshot()), self.keyring.active
        return asyncio.run(self.archive.upload_base(pieces, index=self.index, key_term=term, first_segment=first))

    def sync(self, **more):
        fields = {"owner": self.owner, "version": 6, "until_ns": self.date_ns, "last": Position(self.index, 1)}
        self.head, self.entries = next_segment(self.head, self.entries, self.keyring, **fields | more), []
        assert asyncio.run(self.archive.append(self.head))

    def grow(self, segments):
        """Add segments of two writes each."""
        for _ in range(segments):
            self.write()
            self.write()
            self.sync()
        return self

    def wander(self, steps):
        base = None
        for _ in range(steps):
            step = self.random.choices(["write", "sync", "rotate", "base", "reset"], [10, 6, 2, 3, 0.5])[0]
            if step == "reset":
                self.sync()
                self.index, self.owner, base = self.random.randint(1, 50), self.random.choice("ab"), None
                self.reset()
            elif step != "base":
                getattr(self, step)()
            elif base and base.index <= self.head.header.last.index:
                self.sync(base=base)
                base = None
            else:
                base = self.save()
        self.sync()
        return self

    def fetch(self, date_ns=None, plan=None):
        async def download():
            return [piece async for piece in fetch_or_advise(self.archive, plan or await self.archive.find(date_ns))]

        return b"".join(asyncio.run(download()))


def replayed(content, directory, keyring=None):
    """Return the records of a file, authenticated with their own keyring or the given one."""
    with Replay(BytesIO(content), directory) as replay:
        pairs = [pair for pairs in replay.records() for pair in pairs]
        state = dict(pairs)
        replay.authenticate(keyring or Keyring.decode(state[KEYRING_KEY]))
        assert pairs == sorted(state.items())
        assert replay.result().count == len(pairs)
    return state
