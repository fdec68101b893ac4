"""Unseals this node with the unseal key, which the key shares have restored.

To *open* the state is to decrypt its root key with the unseal key, and its keyring with the root key. That happens at once if
the node has a state. A node that has just joined has none yet, so it keeps the unseal key until the state arrives.

A node can also be unsealed before it has applied all committed entries, or before the leader knows that it is unsealed. A
change of the root key may then still arrive through the log, and seal the node again. The other members do not send the new
root key to a node that they knew as sealed, but the same unseal key may decrypt it. So the unseal key is kept until this node
has caught up, and no longer.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable
from typing import Final

from conclave.cluster.errors import ClusterError
from conclave.cluster.replica import NodeState
from conclave.core.node.vault import Vault
from conclave.core.seal.keys import Keys
from conclave.core.seal.unseal_public_key import public_key_for
from conclave.sdk.errors import InvalidRequest
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import unwrap_keyring
from conclave.storage.barrier.seal import KEYRING_KEY, ROOT_KEY_KEY, SEAL_CONFIG_KEY, SealConfig, unwrap_root_key
from conclave.storage.errors import Corrupt, SnapshotMismatch, WrongKey
from conclave.system.lifecycle.join.joiner import WRONG_KEY
lazy from conclave.storage.archive.epochs import check_restored_tag

log = logging.getLogger(__name__)

JOINED_SECONDS_MAX: Final = 3.0
"""How long the response to the last share waits for a new member's state; unsealing continues afterwards."""
CAUGHT_UP_SECONDS_MAX: Final = 3.0
"""How long entering a share waits until this node has applied all committed entries, which takes a moment after a restart."""
RETRY_SECONDS: Final = 0.1
"""Pause before the commit index is requested again."""
NOT_CAUGHT_UP: Final = (
    "these key shares do not open this node's state, which is not up to date with the cluster yet: "
    "make sure that a majority of the nodes runs, and try again"
)
RESTORED_STATE: Final = (
    f"{WRONG_KEY}; a state that was restored with its own keys needs the shares of the cluster that wrote the snapshot: "
    "with replication, those of the primary at that time"
)


class Opening:
    """Opens and closes one node's state.

    Args:
        vault: the core to unseal.
        opens: a callback that runs just before each unsealing.
        compares: whether this node can compare its state with other members' while it is sealed; not on an external store.

    Attributes:
        is_behind: whether this node may miss committed entries, according to the last `catch_up`.
    """

    def __init__(self, vault: Vault, opens: Callable[[], None], *, compares: bool) -> None:
        self.is_behind = False
        # Whether the last finished `catch_up` has failed. `is_behind` differs: it is also true while a call still waits.
        self._has_waited_in_vain = False
        self._vault = vault
        self._opens = opens
        self._compares = compares
        # The task that keeps the unseal key, until this node is unsealed and has caught up.
        self._keeping: asyncio.Task[None] | None = None
        self._changed = asyncio.Event()  # set if the state or its keys have changed since the last attempt to open it

    @property
    def awaits_state(self) -> bool:
        """Whether this node has the unseal key, and unseals when its state arrives."""
        return self._vault.is_sealed and self._keeping is not None and not self._keeping.done()

    async def catch_up(self) -> None:
        """Apply all committed entries, if possible within a short time: only then are the current shares known."""
        replica = self._vault.replica
        if self._has_waited_in_vain and replica.leader is None:  # Without a leader, another wait would fail, too.
            return
        self.is_behind = True
        with contextlib.suppress(ClusterError, TimeoutError):
            async with asyncio.timeout(CAUGHT_UP_SECONDS_MAX):
                await replica.read_barrier()
            self.is_behind = False
            if self._compares:  # This brief wait lets a small state be compared before the node serves from it.
                await self._vault.comparison.await_first_round()
        self._has_waited_in_vain = self.is_behind

    async def open(self, unseal_key: bytes) -> None:
        """Unseal this node, at once or when its state arrives; wait for that only briefly.

        Raises:
            InvalidRequest: this key does not open the state.
        """
        self.stop()
        if self._has_state():
            self._open_now(unseal_key)
        else:
            await self.open_when_there(unseal_key)

    async def open_when_there(self, unseal_key: bytes) -> None:
        """Unseal this node when a state arrives that this key opens; wait for that only briefly."""
        self.stop()
        opened = asyncio.Event()
        self._keeping = self._vault.spawn(self._open_later(unseal_key, opened))
        waiting = self._vault.spawn(opened.wait())
        # Wait until the state is open, or the task has ended. `_keeping` outlasts this call, so no task group can own it.
        try:
            await asyncio.wait(
                [self._keeping, waiting], timeout=JOINED_SECONDS_MAX, return_when=asyncio.FIRST_COMPLETED
            )
        finally:
            waiting.cancel()

    async def wait(self) -> None:
        """Wait until a kept unseal key is discarded."""
        if self._keeping is not None:
            await asyncio.wait([self._keeping])

    def stop(self) -> None:
        """Discard a kept unseal key: only the current operation may unseal this node."""
        if self._keeping is not None:
            self._keeping.cancel()
            self._keeping = None

    def close(self) -> None:
        """Seal this node."""
        try:
            self._vault.propose_audit_checkpoints()
        except Exception:  # The node is sealed all the same.
            log.exception("a step of sealing failed")
        self._vault.seal()

    def state_changed(self) -> None:
        """Handle a new state, or new keys for it."""
        self._changed.set()

    def _has_state(self) -> bool:
        overlay = self._vault.store.overlay
        return all(overlay.get(key, uncommitted=False) is not None for key in (ROOT_KEY_KEY, KEYRING_KEY))

    def _open_now(self, unseal_key: bytes) -> None:
        try:
            self._open(unseal_key)
        except InvalidRequest as error:
            if not self.is_behind:
                raise
            raise InvalidRequest(NOT_CAUGHT_UP) from error
        self._changed.clear()
        self._keeping = self._vault.spawn(self._stay_open(unseal_key))

    def _open(self, unseal_key: bytes) -> None:
        """Open the root key and the keyring, and start to serve."""
        overlay = self._vault.store.overlay
        wrapped_root = overlay.get(ROOT_KEY_KEY, uncommitted=False)
        wrapped_keyring = overlay.get(KEYRING_KEY, uncommitted=False)
        assert wrapped_root is not None, "only called with a state"
        assert wrapped_keyring is not None, "written in one entry with the root key"
        try:
            root_key = unwrap_root_key(unseal_key, wrapped_root)
        except WrongKey as error:
            # `swapped_at` is not 0 if a restore has replaced the state.
            raise InvalidRequest(RESTORED_STATE if overlay.swapped_at else WRONG_KEY) from error
        try:
            keyring = unwrap_keyring(root_key, wrapped_keyring)
        except WrongKey as error:  # The root key is right, so the keyring's record must be damaged.
            self._vault.store.note_corruption(Corrupt("the keyring was changed"))
            raise InvalidRequest(WRONG_KEY) from error
        config = overlay.get(SEAL_CONFIG_KEY, uncommitted=False)
        # Keys that were restored from an archive come with a tag that authenticates the restored log. Only the keyring can
        # verify it (`storage/archive/epochs.py`).
        tag = SealConfig.decode(config).restored_tag if config else None
        if tag:
            try:
                check_restored_tag(tag, wrapped_keyring, keyring)
            except SnapshotMismatch as error:
                raise InvalidRequest(f"{error}, and restore it into a node with empty storage") from error
        self._opens()
        self._vault.unseal_with(Keys(root_key, Barrier(keyring), public_key_for(unseal_key)))

    async def _open_later(self, unseal_key: bytes, opened: asyncio.Event) -> None:
        while not self._try_to_open(unseal_key):
            await self._changed.wait()
        opened.set()
        await self._stay_open(unseal_key)

    async def _stay_open(self, unseal_key: bytes) -> None:
        """Unseal this node again if a new root key arrives, until the node is up to date."""
        while True:
            is_up_to_date = await self._is_up_to_date()
            is_opened_again = False
            if self._vault.is_sealed and self._changed.is_set():
                is_opened_again = self._try_to_open(unseal_key)
            # After a new unsealing, the leader must again learn that this node is unsealed. That takes another round.
            if is_up_to_date and not is_opened_again:
                return

    def _try_to_open(self, unseal_key: bytes) -> bool:
        """Try to unseal, and return whether this node is unsealed.

        A key that does not fit is no error here: the log may start with one state, and later replace it with another.
        """
        self._changed.clear()
        if not self._vault.is_sealed:
            return True
        if not self._has_state() or self._vault.replica.node_state is NodeState.REMOVED:
            return False
        try:
            self._open(unseal_key)
        except InvalidRequest:
            log.warning("the key shares do not open the state that has arrived; waiting for a later one")
        return not self._vault.is_sealed

    async def _is_up_to_date(self) -> bool:
        """Wait until this node has applied all committed entries, and the leader knows whether it is sealed.

        One read barrier ensures both. This node's announcement that it is unsealed reaches the leader before the barrier's
        request for the commit index, because both use the same connection.

        Returns False after a while without a quorum. A removed node can never catch up, and gets True to end its wait.
        """
        try:
            await self._vault.replica.read_barrier()
        except ClusterError:
            await asyncio.sleep(RETRY_SECONDS)
            return self._vault.replica.node_state is NodeState.REMOVED
        return True
