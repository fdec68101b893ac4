"""A node with its keys, for code that executes requests or manages keys. `.importlinter` lists who may import it."""

from typing import Protocol

from conclave.core.local_node import LocalNode
from conclave.core.request.slow_log import SlowLog
from conclave.core.seal.keys import Keys
from conclave.core.state.view import StateView
from conclave.storage.barrier.keyring import Keyring
from conclave.storage.state.transaction import Transaction


class CoreNode(LocalNode, Protocol):
    """This node. Its `keys` are None while it is sealed, and a new object after each unseal."""

    keys: Keys | None
    committed_keyring: Keyring | None
    slow_log: SlowLog

    def serving_keys(self) -> Keys:
        """Return the keys, if this node can serve; raises like `reading`."""

    def view(self, keys: Keys, transaction: Transaction) -> StateView:
        """Return the state within a transaction, at the current time."""

    def notice_stall(self) -> None:
        """Hold the writes of a primary whose process was paused (`node/role_gate.py`); each write calls this first."""
