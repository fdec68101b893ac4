"""Views of an empty state in memory, without a node: for direct tests of the core's stores."""

from random import Random

from conclave.core.routing.namespaces import Namespace
from conclave.core.state.clock import note_step
from conclave.core.state.view import AREA_NAMESPACES, StateView
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import Keyring
from conclave.storage.state.memory import MemoryState
from conclave.storage.state.overlay import Overlay
from conclave.storage.state.transaction import Transaction
from conclave.testing.vault import START_NS

SECOND = 10**9


def at(seconds):
    """Return the time so long after the start of a view."""
    return START_NS + seconds * SECOND


def bare_view():
    transaction = Transaction(Overlay(MemoryState()), uncommitted=True)
    barrier = Barrier(Keyring.generate(START_NS))
    return StateView(transaction, barrier, START_NS, Random(0).randbytes, None, None, None, None, {})


def below(view, namespace_id="team01"):
    """Return the view of a child namespace. Its time stays the current one."""
    parent = view.namespace
    child = Namespace(namespace_id, namespace_id, f"{parent.path}{namespace_id}/", (*parent.ancestors, parent.id))
    view.root.area(AREA_NAMESPACES).put(f"id/{namespace_id}", child)
    return view.within(child)


def pause(view, seconds):
    """Let a second pass, and record a step of the wall clock; a negative one is a correction."""
    view.now_ns += SECOND
    view.ahead_ns -= seconds * SECOND
    note_step(view)
