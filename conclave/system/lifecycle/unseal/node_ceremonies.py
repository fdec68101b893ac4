"""The ceremonies that one node holds in memory, and when it discards them.

A *ceremony* collects key shares, one at a time, until it has a quorum. It then creates new shares (a rekey) or a new root
token. `ceremonies.py` has the rules.
"""

from conclave.core.local_node import Event, LocalNode
from conclave.core.scope import Scope
from conclave.system.lifecycle.unseal.ceremonies import Rekey, RootGeneration


class Ceremonies:
    """The ceremonies of one node. They run only while it is active."""

    def __init__(self, node: LocalNode) -> None:
        self.rekey = Rekey()
        self.recovery_rekey = Rekey()  # for the recovery keys of an automatic seal
        self.root_generation = RootGeneration()
        self._node = node

    def hold(self, scope: Scope) -> None:
        """Arrange for `cancel` when the scope of `Level.ACTIVE` ends, and when the cluster's role in replication changes."""
        scope.defer(self.cancel)
        self._node.subscribe(scope, Event.ROLE_CHANGED, self.cancel)

    def cancel(self) -> None:
        """Discard the entered shares of all ceremonies."""
        self.rekey.cancel()
        self.recovery_rekey.cancel()
        self.root_generation.cancel()
