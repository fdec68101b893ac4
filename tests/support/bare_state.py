"""A state with only a keyring, without a node: for functions that take a view and keys."""

import os

from conclave.core.state.view import Limits, StateView
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import wrap_keyring
from conclave.storage.barrier.seal import KEYRING_KEY
from conclave.storage.state.memory import MemoryState
from conclave.storage.state.overlay import Overlay
from conclave.storage.state.transaction import Transaction
from tests.support.keyrings import ROOT_KEY, keyring_of

NOW_NS = 1000


def bare_view(*terms, **options):
    """Return a writable view with `keyring_of` these arguments, wrapped by `ROOT_KEY`."""
    barrier, transaction = Barrier(keyring_of(*terms, **options)), Transaction(Overlay(MemoryState()), uncommitted=True)
    unused = dict.fromkeys(["engines", "methods", "router_of"])
    view = StateView(transaction, barrier, NOW_NS, os.urandom, Limits(60, 60), namespace_keys={}, **unused)
    store_keyring(view, ROOT_KEY)
    return view


def store_keyring(view, root_key):
    view.transaction.put(KEYRING_KEY, wrap_keyring(root_key, view.barrier.keyring))
