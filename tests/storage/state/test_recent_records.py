"""The cache of recent records is bounded, and ends with its view."""

from contextlib import closing
from pathlib import Path

from conclave.storage.state.store import RECENT_BYTES_MAX, RECENT_RECORDS_MAX, Applied, LmdbState, Staging, StateStore
from tests.storage.state.test_store import key


def values(state: StateStore) -> list[bytes | None]:
    return [state.get(key(number)) for number in range(3)]


def write_and_read(state: StateStore) -> None:
    state.flush({key(0): b"old", key(1): b"old"}, Applied(1, 1))
    state.refresh()
    assert values(state) == [b"old", b"old", None]


def test_a_refresh_replaces_cached_records(state: StateStore) -> None:
    write_and_read(state)

    state.flush({key(0): None, key(1): b"new", key(2): b"new"}, Applied(2, 1))
    state.refresh()

    assert values(state) == [None, b"new", b"new"]


def test_a_snapshot_replaces_cached_records(state: StateStore) -> None:
    write_and_read(state)
    with closing(state.open_installer()) as installer:
        installer.start(b"begun")
        installer.put([(key(1), b"new"), (key(2), b"new")], b"written")
        installer.complete(Applied(9, 1), b"complete")

    state.install()

    assert values(state) == [None, b"new", b"new"]


def test_live_and_staged_records_are_cached_separately(state: StateStore) -> None:
    staging = Staging({key(0): b"staged"}, clears_live=False, clears_staged=True)
    state.flush({key(0): b"live"}, Applied(1, 1, staging_since=1, staged_count=1), staging)
    state.refresh()

    assert [state.get(key(0), table) for table in (None, 1, 0, 1)] == [b"live", b"staged"] * 2


def test_only_a_limited_number_of_small_records_is_cached(tmp_path: Path) -> None:
    with closing(LmdbState(tmp_path / "state")) as state:
        state.flush({key(0): bytes(RECENT_BYTES_MAX), key(1): bytes(RECENT_BYTES_MAX + 1)}, Applied(1, 1))
        state.refresh()
        small, large, _ = values(state)
        assert state.get(key(0)) is small
        assert state.get(key(1)) is not large

        for number in range(RECENT_RECORDS_MAX):
            state.get(key(3 + number))

        assert state.get(key(0)) is small
        assert len(state._recent[0]) == RECENT_RECORDS_MAX
