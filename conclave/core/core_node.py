"""A node with its keys, for code that executes requests or manages keys. `.importlinter` lists who may import it."""

from typing import Protocol

from conclave.core.local_node import LocalNode
from conclave.core.request.slow_log import SlowLog
from conclave.core.seal.keys import Keys
from conclave.core.state.view import StateView
from conclave.storage.barrier.keyring import Keyring
from conclave.storage.state.transaction import Transaction


class CoreNode(LocalNode, Protocol):
    """This node.

    Attributes:
        keys: None while the node is sealed, and a new object after each unseal.
        committed_keyring: the source of the keys for cookies and audit chains. The keyring in `keys` does not suit them,
            because a rotation may have only proposed it.
    """

    keys: Keys | None
    committed_keyring: Keyring | None
    slow_log: SlowLog

    def serving_keys(self) -> Keys:
        """Return the keys, if this node can serve; raises like `LocalNode.reading`."""

    def view(self, keys: Keys, transaction: Transaction) -> StateView:
        """Return the state within a transaction, at the current time."""

    def notice_stall(self) -> None:
        """Hold the writes of a primary cluster if this process was paused; each write calls this first.

        A secondary may have been promoted during the pause. `core/node/role_gate.py` checks that.
        """
