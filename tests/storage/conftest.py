"""All implementations of log and state, so that one suite holds them to the contract."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from conclave.storage.state.memory import MemoryState
from conclave.storage.state.store import LmdbState, StateStore
from conclave.storage.wal.file_log import FileLog
from conclave.storage.wal.memory import MemoryLog
from conclave.storage.wal.store import LogStore

MAP_BYTES = 1 << 28


def file_log(directory: Path) -> LogStore:
    return FileLog(directory, segment_bytes_max=20_000)


@pytest.fixture(params=["file", "memory"])
def log(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[LogStore]:
    store = file_log(tmp_path / "log") if request.param == "file" else MemoryLog()
    yield store
    store.close()


@pytest.fixture(params=["lmdb", "memory"])
def state(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[StateStore]:
    store: StateStore = LmdbState(tmp_path / "state", map_bytes=MAP_BYTES) if request.param == "lmdb" else MemoryState()
    yield store
    store.close()


@pytest.fixture
def open_log(tmp_path: Path) -> Iterator[Callable[[], LogStore]]:
    """Open the log of one directory again and again; each open closes the one before."""
    opened: list[LogStore] = []

    def reopen() -> LogStore:
        for earlier in opened:
            earlier.close()
        opened.clear()
        opened.append(file_log(tmp_path / "log"))
        return opened[0]

    yield reopen
    for store in opened:
        store.close()
