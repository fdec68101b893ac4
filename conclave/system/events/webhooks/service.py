"""Starts and stops the delivery of events to webhooks on one node.

`deliveries.py` does the sending. It is imported and runs only while the node is at the level `JOBS`, and a webhook exists.
Each webhook has a *registration*, a record in one area for all namespaces (`records.py`), so this module watches that area.
"""

from conclave.core.background.job_runner import JobRunner
from conclave.core.local_node import LocalNode
from conclave.core.node.role_gate import RoleGate
from conclave.core.scope import Scope
from conclave.core.state.view import area_id
from conclave.formats.network.address_rules import AddressRules
from conclave.system.events.webhooks.records import AREA_REGISTRATIONS
lazy from conclave.system.events.webhooks.deliveries import Deliveries


class Webhooks:
    """Runs the `Deliveries` of a node while its state has a webhook.

    Attributes:
        rules: the allowed addresses, from this node's configuration.
        tested: the ids of the webhooks with a test delivery in progress.
    """

    def __init__(self, node: LocalNode, jobs: JobRunner, role_gate: RoleGate, rules: AddressRules) -> None:
        self.rules = rules
        self.tested: set[str] = set()
        self._node = node
        self._jobs = jobs
        self._role_gate = role_gate
        self._deliveries: Deliveries | None = None

    def start(self, scope: Scope) -> None:
        """Deliver events whenever a webhook exists."""
        # Nothing is sent with the configuration's `pause_jobs`, or while this primary is in doubt whether a secondary was
        # promoted. When the doubt ends, the role gate restarts the level `JOBS`, which calls this again.
        if self._jobs.is_paused or self._role_gate.doubt:
            return
        area = area_id(self._node.reading().barrier, AREA_REGISTRATIONS)
        scope.defer(self._stop_deliveries)
        unsubscribe = self._node.store.overlay.subscribe(area, lambda _index, _key: self._follow(scope, area))
        scope.defer(unsubscribe)
        self._follow(scope, area)

    def _follow(self, scope: Scope, area: bytes) -> None:
        """Start or stop the deliveries, or tell them that a registration has changed."""
        # This runs while an entry is applied, and must not raise. Decryption could fail, so it only looks for a storage key.
        if not self._node.store.reading().keys(area, limit=1):
            self._stop_deliveries()
            return
        if self._deliveries is None:
            self._deliveries = Deliveries(self._node, scope.child(), lambda: self.rules)
        self._deliveries.registrations_changed()

    def _stop_deliveries(self) -> None:
        if self._deliveries is not None:
            self._deliveries.scope.end()
            self._deliveries = None
