"""Unseals and seals a node, and follows the records of its seal.

    unseal   get the unseal key (`unseal/unsealer.py`); open the root key with it, and the keyring with the root key
    seal     hand leadership over, then drop every key

This module checks whether unsealing is possible, and passes each change of the state on to the parts that do the work:

* `Unsealer` gets the unseal key, from key shares or from the *key service* of an automatic seal, such as a cloud's KMS.
* `Opening` decrypts the keys with it. A node that has just joined has no state yet, so `Opening` waits for one to arrive.
* `RootKeyRotation` follows changes of the root key.
* `Founding` initializes a new cluster, and `Joiner` joins an existing one.

The unseal key exists in memory only while it is created, split, restored or used. A sealed node can only read the three
*clear records* of `storage/barrier/seal.py`. The messages are those of Vault. Source: Vault's page "Seal/Unseal".
"""

import contextlib
from typing import Final

from conclave.cluster.errors import ClusterError
from conclave.cluster.replica import NodeState
from conclave.core.local_node import REMOVED, Event, LocalNode
from conclave.core.node.rules import Rules
from conclave.core.scope import Scope
from conclave.sdk.errors import InvalidRequest, Unavailable
from conclave.storage.barrier.seal import CLEAR_DIRECTORY, KEYRING_KEY, SEAL_CONFIG_KEY
from conclave.system.lifecycle.founding import Founding
from conclave.system.lifecycle.join.joiner import Joiner
from conclave.system.lifecycle.seals.choice import Seals
from conclave.system.lifecycle.status import Status
from conclave.system.lifecycle.unseal.opening import Opening
from conclave.system.lifecycle.unseal.root_key_rotation import RootKeyRotation
from conclave.system.lifecycle.unseal.unsealer import Unsealer

NOT_INITIALIZED: Final = "Vault is not initialized"
BEING_INITIALIZED: Final = "this node is being initialized; try again"


class Unsealing:
    """Takes one node between sealed and unsealed."""

    def __init__(
        self,
        node: LocalNode,
        rules: Rules,
        seals: Seals,
        *,
        founding: Founding,
        status: Status,
        unsealer: Unsealer,
        opening: Opening,
        joiner: Joiner,
        root_key_rotation: RootKeyRotation,
    ) -> None:
        self._node = node
        self._rules = rules
        self._seals = seals
        self._founding = founding
        self._status = status
        self._unsealer = unsealer
        self._opening = opening
        self._joiner = joiner
        self._root_key_rotation = root_key_rotation

    async def unseal(self, key: str, *, is_migration: bool = False) -> None:
        """Enter one share, in hex or base64; the last required one unseals this node.

        A joining node first proves with the key that it may join, and becomes a member. If its state arrives after this
        returns, unsealing continues by itself. With `is_migration`, this node migrates the seal once it is active.

        Raises:
            InvalidRequest: the share is malformed, the combined shares are wrong, or there is nothing to unseal.
            SealFailed: the shares are recovery keys, and the key service does not work.
        """
        if not await self._founding.find_cluster():
            raise InvalidRequest(NOT_INITIALIZED)
        if self._node.replica.node_state is NodeState.REMOVED:
            raise Unavailable(REMOVED)
        if self._founding.is_running:
            raise Unavailable(BEING_INITIALIZED)
        await self._unsealer.enter(key, is_migration=is_migration)
        await self._rules.await_engines(seconds_max=1)  # Clients send their requests as soon as this returns.

    def reset_progress(self) -> None:
        """Discard the entered shares, and a complete key that still waits for this node's state."""
        self._unsealer.progress.reset()
        self._opening.stop()

    async def seal(self) -> None:
        """Hand over leadership if this node leads, then discard its keys."""
        if self._node.replica.node_state is NodeState.LEADER:
            with contextlib.suppress(ClusterError):  # without a successor, the node is sealed all the same
                await self._node.membership.step_down()
        self._unsealer.hold()  # Otherwise an automatic seal would unseal the node again at once.
        self.reset_progress()
        self._root_key_rotation.stop_following()
        self._opening.close()

    # -- work that `VaultNode.work` starts at a level --

    def follow_seal_records(self, scope: Scope) -> None:
        """Handle the arrival of a state, and of new keys for it."""
        scope.defer(self._node.store.overlay.subscribe(CLEAR_DIRECTORY, self._clear_record_changed))
        self._node.subscribe(scope, Event.STATE_REPLACED, self._state_replaced)

    def unseal_automatically(self, scope: Scope) -> None:
        """Keep this node unsealed with the key service of its seal, if it has one."""
        scope.spawn(self._unsealer.automatic.run())
        # The disabled seal is the former one, from which the cluster migrates.
        for service in filter(None, (self._seals.current, self._seals.disabled)):
            scope.spawn(service.run())

    def announce_unsealed(self, scope: Scope) -> None:
        """Tell the peers that this node is unsealed, and later that it is sealed."""
        scope.defer(self._seal_changed)
        self._seal_changed()

    def _clear_record_changed(self, _index: int, key: bytes) -> None:
        """Handle a change of a record that a sealed node can read: a state has arrived, or the keyring was rotated."""
        # `Opening` may be waiting for these records, and an automatic seal makes its next attempt now.
        self._opening.state_changed()
        self._unsealer.automatic.wake()
        if key == SEAL_CONFIG_KEY:
            # The node has a state, so its health no longer reports that it cannot join.
            self._joiner.clear_fault()
            # This discards the entered shares if they belong to an old unseal key.
            self._unsealer.seal_config_changed()
        if key == KEYRING_KEY:
            self._root_key_rotation.keyring_changed()

    def _state_replaced(self) -> None:
        self._joiner.clear_fault()
        self._seal_changed()
        self._opening.state_changed()

    def _seal_changed(self) -> None:
        self._status.announce()
        self._unsealer.automatic.wake()
