"""Short ways for tests to record events, and to read the event log of a vault in memory."""

from conclave.core.events.emitting import opened
from conclave.core.events.log import EventLog
from conclave.testing.events import Recorder


def recorded(vault):
    """Start to record; return a function that gives the type and path of each event since its last call."""
    recorder = Recorder(vault.fake.vault)
    vault.run(recorder.start())

    def take(prefix=""):
        vault.turn(2)
        return [(event.type, event.path) for event in recorder.take() if event.type.startswith(prefix)]

    return take


def change(vault, step):
    """Commit a step of the core."""
    view = vault.fake.view()
    step(view)
    vault.commit(view)


def view_of(vault):
    node = vault.fake.vault
    return node.view(node.keys, node.store.reading())


def log_of(vault):
    return EventLog(view_of(vault))


def paths_after(vault, cursor):
    return [opened(view_of(vault), stored)[1].path for _, stored in log_of(vault).after(cursor, 1 << 20)]
