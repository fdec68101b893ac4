"""Passes the stored rules of autopilot to this node's consensus layer.

*Autopilot* is the part of the leader that judges the members' health, promotes new members and removes dead ones. Its rules
are an encrypted record, which the consensus layer cannot read. So each unsealed node reads the record, and passes the rules
to `node.membership` whenever they change.
"""

from conclave.cluster.replica import AutopilotRules
from conclave.core.local_node import LocalNode
from conclave.core.scope import Scope
from conclave.core.state.autopilot_rules import read_rules
from conclave.core.state.view import AREA_CLUSTER, area_id
from conclave.storage.errors import StorageError


class Autopilot:
    """Follows the rules on one node.

    Attributes:
        rules: those that this node has last read; the defaults until it is unsealed.
    """

    def __init__(self, node: LocalNode) -> None:
        self.rules = AutopilotRules()
        self._node = node

    def follow_rules(self, scope: Scope) -> None:
        """Apply the stored rules now, and after each change until the scope ends."""
        # The rules are in `AREA_CLUSTER`, the storage directory of the cluster's own records. A committed write of any
        # record there makes this node read the rules again.
        prefix = area_id(self._node.reading().barrier, AREA_CLUSTER)
        unsubscribe = self._node.store.overlay.subscribe(prefix, lambda _index, _key: self._use_rules())
        scope.defer(unsubscribe)
        self._use_rules()

    def _use_rules(self) -> None:
        view = self._node.reading_if_unsealed()
        if view is None:
            return
        try:
            rules = read_rules(view)
        except StorageError as error:
            # A subscription's callback runs while an entry is applied, and must not raise. So the error is only reported,
            # and the old rules remain.
            self._node.failure(error)
            return
        if rules != self.rules:
            self.rules = rules
            self._node.membership.set_autopilot_rules(rules)
