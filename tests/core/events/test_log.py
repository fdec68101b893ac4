"""The event log has the events of committed steps, in order, and a cursor is valid or says that it is not."""

import pytest

from conclave.core.events.demand import want_events
from conclave.core.events.emitting import emit, opened
from conclave.core.events.log import Cursor, CursorExpired
from conclave.sdk import InvalidRequest, Response
from conclave.sdk.engine import Operation
from conclave.sdk.errors import Sealed
from tests.clients import client
from tests.support.events import change, log_of, paths_after, view_of
from tests.system.snapshot_files import FORCE, restore, saved


@pytest.fixture
def vault():
    with client() as vault:
        yield vault


def start(vault):
    change(vault, lambda view: want_events(view, view.now_ns))
    return log_of(vault).head()


def write(vault, *names):
    for name in names:
        assert isinstance(vault.write(f"secret/data/{name}", {"data": {"k": "v"}}), Response)
    return [f"secret/data/{name}" for name in names]


def test_nothing_is_recorded_until_somebody_wants_events(vault):
    write(vault, "a")

    assert (log_of(vault).first(), log_of(vault).head()) == (None, None)


def test_writes_at_the_same_time_keep_their_order_across_flushes_and_leaders(vault):
    cursor = start(vault)

    paths = write(vault, "c")
    vault.run(vault.fake.store.flush())
    vault.fake.replica.lose_leadership()
    vault.run(_lead(vault))
    paths += write(vault, "a", "b")

    events = log_of(vault).after(cursor, 100)
    assert paths_after(vault, cursor) == paths
    assert log_of(vault).after(events[0][0], 100) == events[1:]
    assert log_of(vault).head() == events[-1][0]


async def _lead(vault):
    vault.fake.replica.lead()


def test_a_lost_proposal_leaves_no_event(vault):
    cursor, replica = start(vault), vault.fake.replica

    async def lose():
        view, replica.holds = vault.fake.view(), True
        emit(view, "test/lost", "lost")
        vault.fake.store.commit(view.transaction, lambda _: None)
        replica.lose_leadership()
        replica.holds = False
        replica.lead()

    vault.run(lose())

    assert write(vault, "a") == paths_after(vault, cursor)


def test_a_cursor_continues_within_a_step_of_many_events(vault):
    cursor, paths = start(vault), [str(number) for number in range(500)]
    change(vault, lambda view: [emit(view, "test/many", path) for path in paths])
    paths += write(vault, "a")

    events = log_of(vault).after(cursor, 10)

    assert len(events) == 500
    assert paths_after(vault, events[249][0]) == paths[250:]


def test_the_largest_secret_fits_into_an_entry_with_its_event(vault):
    cursor, path = start(vault), "secret/data/" + "/".join(["n" * 2000] * 4)

    outcome = vault.ask(Operation.UPDATE, path, {"data": {"k": "v" * ((1 << 20) - 8)}})

    assert isinstance(outcome, Response)
    assert paths_after(vault, cursor) == [path]


@pytest.mark.parametrize("path", ["sys/rotate", "sys/rotate/root"])
def test_rows_open_after_a_rotation_of_the_keyring(vault, path):
    cursor = start(vault)

    before = write(vault, "a")
    vault.write(path)
    after = write(vault, "b")
    vault.run(vault.fake.store.flush())
    while vault.fake.vault.scrubber.step():
        pass

    assert paths_after(vault, cursor) == [*before, "sys/key-status", *after]


def test_a_restore_ends_all_cursors_and_the_recording_goes_on(vault):
    cursors = [start(vault)]
    write(vault, "a")
    cursors.append(log_of(vault).head())
    content = vault.run(saved(vault.fake))

    assert vault.run(restore(vault.fake, content)) == Response()
    paths = write(vault, "b")

    assert paths_after(vault, log_of(vault).first()) == paths
    for cursor in cursors:
        with pytest.raises(CursorExpired):
            log_of(vault).after(cursor, 1)


def test_events_keep_their_order_after_the_restore_of_a_cluster_with_later_times(vault):
    with client() as other:
        other.fake.clock.advance(86_400)
        foreign = start(other)
        content = other.run(saved(other.fake))
    start(vault)

    assert vault.run(restore(vault.fake, content, FORCE)) == Response()
    vault.fake.root, vault.fake.made = other.fake.root, other.fake.made
    vault.run(vault.fake.unseal())
    vault.catch_up()
    cursor = log_of(vault).head()

    assert write(vault, "a", "b") == paths_after(vault, cursor)
    with pytest.raises(CursorExpired):
        log_of(vault).after(foreign, 1)


def test_the_events_of_a_namespace_need_its_key_and_end_with_it(vault):
    made = vault.write("sys/namespaces/team", {"seal": 'seal "shamir" {\nshares = 1\nthreshold = 1\n}'}).data
    vault.write("sys/namespaces/team/unseal", {"key": made["key_shares"][0]})
    cursor = start(vault)
    vault.write("team/sys/mounts/hidden", {"type": "kv"})
    ((_, stored),) = log_of(vault).after(cursor, 10)

    assert opened(view_of(vault), stored)[1].path == "sys/mounts/hidden"
    assert b"hidden" not in stored
    vault.write("sys/namespaces/team/seal")
    with pytest.raises(Sealed):
        opened(view_of(vault), stored)
    vault.delete("sys/namespaces/team/delete-sealed")
    vault.catch_up()
    assert opened(view_of(vault), stored) is None


def test_a_cursor_that_names_no_event_has_expired(vault):
    head = start(vault)

    for cursor in (Cursor(1, 0), Cursor(head.time_ns + 1, 0), Cursor(head.time_ns, 1)):
        with pytest.raises(CursorExpired):
            log_of(vault).after(cursor, 1)


@pytest.mark.parametrize("text", ["", "1", "f" * 16 + "-0", "0" * 16 + "--1"])
def test_other_text_is_no_cursor(text):
    with pytest.raises(InvalidRequest, match="not the id of an event"):
        Cursor.parse(text)
