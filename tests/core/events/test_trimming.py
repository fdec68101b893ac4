"""The log keeps what is wanted, within its size, and ends with the demand."""

import pytest

from conclave.core.events import demand
from conclave.core.events.demand import LogSettings, configure_log, hold_events, release_holds, want_events
from conclave.core.events.emitting import emit, is_recording
from conclave.core.events.log import CursorExpired
from conclave.core.events.trimming import trim
from conclave.sdk import InvalidRequest
from tests.clients import client
from tests.support.events import change, log_of, paths_after, view_of

HOUR = 3600


@pytest.fixture
def vault():
    with client() as vault:
        yield vault


def want(vault, seconds):
    change(vault, lambda view: want_events(view, view.now_ns + seconds * 10**9))


def add(vault, *paths):
    for path in paths:
        change(vault, lambda view, path=path: emit(view, "test/add", path))
    return log_of(vault).head()


def wait(vault, seconds):
    vault.fake.clock.advance(seconds)
    vault.catch_up()


def kept(vault):
    return paths_after(vault, log_of(vault).first())


def test_a_row_stays_until_its_successor_is_old(vault):
    want(vault, 100 * HOUR)
    quiet = add(vault, "a", "b")
    wait(vault, 10 * HOUR)
    add(vault, "c")

    wait(vault, HOUR - 1)
    assert (kept(vault), paths_after(vault, quiet)) == (["b", "c"], ["c"])
    wait(vault, 2)
    assert kept(vault) == ["c"]


def test_the_recording_ends_a_retention_time_after_the_demand(vault):
    want(vault, 60)
    want(vault, 1)
    cursor = add(vault, "a")

    wait(vault, HOUR + 59)
    assert is_recording(view_of(vault))
    wait(vault, 2)
    assert (is_recording(view_of(vault)), log_of(vault).first()) == (False, None)
    want(vault, 60)
    with pytest.raises(CursorExpired):
        paths_after(vault, cursor)


def test_the_recording_lasts_until_the_last_row_is_deleted(vault):
    want(vault, 0)
    add(vault, "a", "b", "c")
    vault.fake.end_work("cleanup")
    vault.fake.clock.advance(HOUR + 1)

    change(vault, lambda view: trim(view, 2))
    add(vault, "d")
    assert kept(vault) == ["b", "c", "d"]
    change(vault, lambda view: trim(view, 3))
    assert not is_recording(view_of(vault))


def test_a_hold_keeps_its_cursor_and_the_recording_until_it_is_released(vault):
    change(vault, lambda view: hold_events(view, "hook", None))
    cursor = add(vault, "a", "b")
    add(vault, "c", "d")

    wait(vault, 10 * HOUR)
    assert kept(vault) == ["a", "b", "c", "d"]
    change(vault, lambda view: hold_events(view, "hook", cursor))
    wait(vault, 2)
    assert kept(vault) == ["b", "c", "d"]
    change(vault, lambda view: release_holds(view, {(view.namespace.id, "hook")}))
    wait(vault, HOUR + 1)
    assert not is_recording(view_of(vault))


def test_a_hold_ends_with_its_namespace(vault):
    namespace_id = vault.write("sys/namespaces/team").data["id"]
    change(vault, lambda view: hold_events(view.of(namespace_id), "hook", None))

    vault.delete("sys/namespaces/team")
    for seconds in (2, 2, HOUR + 1):
        wait(vault, seconds)

    assert not is_recording(view_of(vault))


def test_a_new_leader_bounds_the_size_in_spite_of_a_hold(vault):
    change(vault, lambda view: configure_log(view, LogSettings(size_bytes_max=64 << 10)))
    change(vault, lambda view: hold_events(view, "hook", None))
    paths = [f"{number:08000}" for number in range(30)]
    add(vault, *paths[:26])

    async def fail_over():
        await vault.fake.store.flush()
        vault.fake.replica.lose_leadership()
        vault.fake.replica.lead()

    vault.run(fail_over())
    add(vault, *paths[26:])
    wait(vault, 2)

    assert kept(vault) == paths[-9:]


def test_the_number_of_holds_is_limited(vault, monkeypatch):
    monkeypatch.setattr(demand, "HOLDS_MAX", 1)
    change(vault, lambda view: hold_events(view, "first", None))

    with pytest.raises(InvalidRequest, match="at most 1 webhooks"):
        hold_events(vault.fake.view(), "second", None)


@pytest.mark.parametrize("settings", [LogSettings(0), LogSettings(1 << 40), LogSettings(1, 1), LogSettings(1, 1 << 40)])
def test_settings_beyond_their_limits_are_rejected(vault, settings):
    with pytest.raises(InvalidRequest, match="must be between"):
        configure_log(vault.fake.view(), settings)
