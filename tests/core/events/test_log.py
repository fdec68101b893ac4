"""The event log has the events of committed steps, in order, and a cursor is valid or says that it is not."""

import pytest

from conclave.core.events.demand import want_events
from conclave.core.events.emitting import opened
from conclave.core.events.log import Cursor, CursorExpired, EventLog
from conclave.core.state.state_machine import result_of
from conclave.sdk import InvalidRequest
from tests.clients import client


@pytest.fixture
def vault():
    with client() as vault:
        vault.write("sys/mounts/kv", {"type": "kv-v2"})
        yield vault


def change(vault, step):
    node = vault.fake.vault
    transaction = node.store.writing()
    step(node.view(node.keys, transaction))
    vault.run(result_of(lambda done: node.store.commit(transaction, done)))


def start_recording(view):
    want_events(view, view.now_ns)


def view_of(vault):
    node = vault.fake.vault
    return node.view(node.keys, node.store.reading())


def events_after(vault, cursor):
    view = view_of(vault)
    return [(at, opened(view, stored)[1]) for at, stored in EventLog(view).after(cursor, 100)]


def test_nothing_is_recorded_until_somebody_wants_events(vault):
    vault.write("kv/data/a", {"data": {"k": "v"}})

    assert EventLog(view_of(vault)).head() is None


def test_writes_at_the_same_time_keep_their_order(vault):
    change(vault, start_recording)
    start = EventLog(view_of(vault)).head()

    for name in "cab":
        vault.write(f"kv/data/{name}", {"data": {"k": "v"}})

    events = events_after(vault, start)
    assert [event.path for _, event in events] == ["kv/data/c", "kv/data/a", "kv/data/b"]
    assert events_after(vault, events[0][0]) == events[1:]
    assert EventLog(view_of(vault)).head() == events[-1][0]


def test_a_cursor_expires_with_a_pause_of_the_recording(vault):
    change(vault, start_recording)
    start = EventLog(view_of(vault)).head()

    vault.fake.clock.advance(3601)
    vault.run(vault.fake.vault.background.step())
    change(vault, start_recording)

    with pytest.raises(CursorExpired):
        events_after(vault, start)


def test_a_cursor_without_its_row_has_expired(vault):
    change(vault, start_recording)

    with pytest.raises(CursorExpired):
        events_after(vault, Cursor(1, 0))


@pytest.mark.parametrize("text", ["", "1", "f" * 16 + "-0", "0" * 16 + "--1"])
def test_other_text_is_no_cursor(text):
    with pytest.raises(InvalidRequest, match="not the id of an event"):
        Cursor.parse(text)
