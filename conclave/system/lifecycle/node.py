"""The lifecycle of a node: connects the parts that take it from nothing to serving. Callers use the parts directly."""

from msgspec import Struct

from conclave.cluster.replica import NodeState
from conclave.core.node.vault import Vault
from conclave.sdk.engine import Works
from conclave.system.lifecycle.authority import ClusterAuthority
from conclave.system.lifecycle.autopilot import Autopilot
from conclave.system.lifecycle.founding import Founding
from conclave.system.lifecycle.info import NodeInfo
from conclave.system.lifecycle.join.joiner import Joiner
from conclave.system.lifecycle.joining import Admission, Joining
from conclave.system.lifecycle.seals.choice import Seals
from conclave.system.lifecycle.status import Status
from conclave.system.lifecycle.unseal.migration import SealManager
from conclave.system.lifecycle.unseal.node_ceremonies import Ceremonies
from conclave.system.lifecycle.unseal.opening import Opening
from conclave.system.lifecycle.unseal.root_key_rotation import RootKeyRotation
from conclave.system.lifecycle.unseal.unsealer import Unsealer
from conclave.system.lifecycle.unsealing import Unsealing


class UnsafeOptions(Struct, frozen=True):
    """Operations that a node's configuration allows, although they can be dangerous."""

    unauthed_rekey: bool = False  # new shares without a token
    unauthed_root_generation: bool = False  # a new root token without a token
    audit_creation: bool = False  # audit devices, which write to files of the server's host, through the API

    @property
    def opened(self) -> Works:
        """The flags of the routes that need no token because of these options."""
        opened = Works.IN_ROOT  # This is the empty set of flags.
        if self.unauthed_rekey:
            opened |= Works.OPEN_FOR_REKEY
        if self.unauthed_root_generation:
            opened |= Works.OPEN_FOR_ROOT
        return opened


class Lifecycle:
    """The lifecycle of one node.

    Args:
        vault: the core, which persists through all states.
        node: this node's data for clients and peers.
        unsafe_options: the additional operations that the configuration allows.
        seals: the automatic seals of the configuration.

    Attributes:
        founding: creates a cluster, and knows whether this node has one.
        joining, admission: the new node's side of a join, and the leader's.
        unsealing: unseals and seals.
        status: what this node reports about itself.
        authority: the secrets that let a node into the cluster.
        ceremonies: the rekeys and the generation of a root token, which collect key shares.
        seal_manager: the leader's changes of the seal, such as a migration.
    """

    def __init__(
        self,
        vault: Vault,
        node: NodeInfo,
        unsafe_options: UnsafeOptions | None = None,
        seals: Seals | None = None,
    ) -> None:
        self.vault = vault
        self.node = node
        self.unsafe_options = unsafe_options or UnsafeOptions()
        self.seals = seals or Seals()
        self.autopilot = Autopilot(vault)
        self.ceremonies = Ceremonies(vault)
        self.authority = ClusterAuthority(vault, vault.background.wake)
        self.admission = Admission(vault, self.authority)

        # The private parts are shared by the public ones: the joiner sends a new node's requests to a cluster, the unsealer
        # gets the unseal key, and the opening opens the state with that key.
        self._joiner = Joiner(node.node_id, vault, self._may_join, self.seals.type)
        self.root_key_rotation = RootKeyRotation(vault, node.node_id, self._await_opening)
        self._opening = Opening(vault, self.root_key_rotation.stop_following, compares=node.takes_joins)
        self.seal_manager = SealManager(
            vault, self.seals, self.root_key_rotation, self.ceremonies.cancel, self._is_own_cluster
        )
        self._unsealer = Unsealer(vault, self.seals, self._joiner, self._opening, self.seal_manager)
        self._joiner.on_contacted = self._unsealer.automatic.wake

        self.joining = Joining(vault, self._info, self._joiner, self._unsealer, self._opening)
        self.founding = Founding(vault, self.seals, self.joining, self._unsealer, self._opening, node.cluster_name)
        self.status = Status(
            vault,
            vault.jobs,
            self.seals,
            self._info,
            founding=self.founding,
            unsealer=self._unsealer,
            seal_manager=self.seal_manager,
        )
        self.unsealing = Unsealing(
            vault,
            vault.rules,
            self.seals,
            founding=self.founding,
            status=self.status,
            unsealer=self._unsealer,
            opening=self._opening,
            joiner=self._joiner,
            root_key_rotation=self.root_key_rotation,
        )

    @property
    def unsafe_options(self) -> UnsafeOptions:
        """The additional operations that the configuration allows."""
        return self._unsafe_options

    @unsafe_options.setter
    def unsafe_options(self, unsafe_options: UnsafeOptions) -> None:
        self._unsafe_options = unsafe_options
        self.vault.pipeline.planner.open(unsafe_options.opened)

    # -- callbacks, through which a part reaches something that is created or replaced after it --

    def _info(self) -> NodeInfo:
        return self.node  # The server replaces it once its listeners are known.

    def _may_join(self) -> bool:
        return self.vault.replica.node_state is NodeState.DETACHED and not self.founding.is_running

    async def _await_opening(self) -> None:
        await self._opening.wait()

    def _is_own_cluster(self, cluster_id: str) -> bool:
        info = self.status.cluster_info()
        return info is not None and info.id == cluster_id
