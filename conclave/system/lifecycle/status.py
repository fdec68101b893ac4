"""What a node reports about itself: to `sys/health`, to `sys/seal-status` and to its peers. It works on a sealed node.

The JSON was recorded from a real server.
"""

from collections.abc import Callable
from typing import Any

from conclave.cluster.health import Check
from conclave.cluster.replica import NodeState
from conclave.core.audit.monitor import ALL_FAIL
from conclave.core.background.job_runner import PAUSED, JobRunner
from conclave.core.levels import Level
from conclave.core.local_node import LocalNode
from conclave.storage.barrier.seal import SHAMIR, SealConfig
from conclave.storage.errors import Corrupt
from conclave.system.lifecycle.founding import NOT_FOUNDED, Founding
from conclave.system.lifecycle.info import ClusterInfo, NodeInfo, cluster_info_of
from conclave.system.lifecycle.seals.choice import Seals
from conclave.system.lifecycle.unseal.migration import SealManager
from conclave.system.lifecycle.unseal.unsealer import Unsealer


class Status:
    """The status of one node.

    Args:
        info: returns this node's current data for clients and peers.
    """

    def __init__(
        self,
        node: LocalNode,
        jobs: JobRunner,
        seals: Seals,
        info: Callable[[], NodeInfo],
        *,
        founding: Founding,
        unsealer: Unsealer,
        seal_manager: SealManager,
    ) -> None:
        self._node = node
        self._jobs = jobs
        self._seals = seals
        self._info = info
        self._founding = founding
        self._unsealer = unsealer
        self._seal_manager = seal_manager

    @property
    def condition(self) -> str:
        """One word for the state of this node, for `sys/health`. The faults in `health.conditions` are another thing."""
        if self._node.replica.node_state is NodeState.REMOVED:
            return "removed"
        if self._node.membership.store_fault:
            return "unavailable"
        if not self._founding.is_initialized:
            return "uninitialized"
        if self._node.is_sealed:
            return "sealed"
        if self.fault:
            return "unhealthy"
        return "active" if self._node.level >= Level.ACTIVE else "standby"

    @property
    def fault(self) -> str:
        """Why this node does not work properly; empty if nothing is wrong."""
        return self._node.health.fault

    def seal_config(self) -> SealConfig | None:
        """Return the configuration of the key shares; None while this node does not know it."""
        return self._unsealer.seal_config()

    def cluster_info(self) -> ClusterInfo | None:
        """Return the cluster's name and id; None while this node is sealed."""
        view = self._node.reading_if_unsealed()
        return None if view is None else cluster_info_of(view)

    def cluster_info_if_intact(self) -> ClusterInfo | None:
        """Like `cluster_info`, but a corrupt record is reported to the store, and gives None.

        This is for the routes that must still respond on a corrupt node, in order to show the corruption.
        """
        try:
            return self.cluster_info()
        except Corrupt as error:
            self._node.store.note_corruption(error)
            return None

    @property
    def is_seal_healthy(self) -> bool:
        """Whether the last use of an automatic seal has succeeded."""
        if self._seals.current is None:  # There is no automatic seal.
            return True
        # A sealed node uses the seal in its attempts to unseal, and an unsealed one in its regular check of the seal.
        attempts = self._unsealer.automatic if self._node.is_sealed else self._seal_manager.housekeeping
        return not attempts.fault

    def seal_status(self) -> dict[str, Any]:
        """Return `sys/seal-status`, in Vault's order of keys."""
        config = self.seal_config()
        is_migrating = config is not None and self._unsealer.is_migrating(config)
        # The stored seal's type is shown. Without one, or during a migration to another seal, the configured type is.
        seal_type = self._seals.type if config is None or is_migrating else config.type
        status: dict[str, Any] = {
            "type": seal_type,
            "initialized": self._founding.is_initialized,
            "sealed": self._node.is_sealed,
            "t": config.secret_threshold if config else 0,
            "n": config.secret_shares if config else 0,
            "progress": self._unsealer.progress.count,
            "nonce": self._unsealer.progress.nonce,
            "recovery_seal": seal_type != SHAMIR,
            **({} if seal_type == SHAMIR else {"recovery_seal_type": SHAMIR}),
            "version": self._info().version,
            "build_date": self._info().commit_date,
            "commit_date": self._info().commit_date,
            "migration": is_migrating,
        }
        info = self.cluster_info_if_intact()
        if info is not None:
            status |= {"cluster_name": info.name, "cluster_id": info.id}
        status |= {"storage_type": self._info().storage_type, "removed_from_cluster": self.condition == "removed"}
        if self._jobs.is_paused:
            status["pause_jobs"] = True
        if conditions := self._node.health.conditions:
            status["conditions"] = [each.document() for each in conditions]
        if warnings := self._warnings():
            status["warnings"] = warnings
        return status

    def _warnings(self) -> list[str]:
        seal_warning = NOT_FOUNDED if self._founding.is_half_founded else self._unsealer.warning
        authority_warning = self._node.health.message(Check.AUTHORITY)
        warnings = list(filter(None, (self._node.membership.store_fault, authority_warning, seal_warning)))
        # The broker is asked directly, because the node's health shows an outage too late for the response to an unseal.
        if self._node.audit_broker.has_outage:
            warnings.append(ALL_FAIL)
        if self._jobs.is_paused:
            warnings.append(PAUSED)
        return warnings

    def announce(self) -> None:
        """Send this node's data to the peers."""
        self._node.peers.announce(
            is_sealed=self._node.is_sealed,
            api_address=self._info().api_address,
            version=self._info().version,
            hostname=self._info().hostname,
        )
