"""Gets the unseal key of a sealed node: from key shares, or from the key service of an automatic seal.

With an automatic seal, the shares that operators hold are *recovery keys*. They do not contain the unseal key: the node
fetches that from the service, and only checks them. A *migration* moves the cluster to another seal (`migration.py`). A
DETACHED node has no state yet, and uses the unseal key to prove that it may join a cluster.

Here, the *configuration* is the node's file (`self._seals`), while a `SealConfig` describes the seal that the state has now.

Rules it enforces:

* A node with an automatic seal joins and unseals by itself, and retries for as long as the key service fails.
* A node that an operator has sealed stays sealed until it gets the recovery keys, or restarts.
* If the configuration requires a migration, only shares that are entered with `migrate` unseal the node.
* A seal that does not match the state never stops the process. The state may be outdated, and a sealed node still catches up.

`opening.py` uses the key. Source: Vault's page "Seal/Unseal"; messages measured on a real server.
"""

import asyncio
import contextlib
import logging
from typing import Final

from conclave.cluster.health import Check
from conclave.cluster.replica import NodeState
from conclave.core.node.vault import Vault
from conclave.core.seal import join_proofs
from conclave.core.seal.shares import Progress, parse_share
from conclave.sdk.errors import InvalidRequest, RequestError, Unavailable
from conclave.sdk.seals import SealFailed
from conclave.storage.barrier.seal import SEAL_CONFIG_KEY, SealConfig
from conclave.system.lifecycle.join.joiner import Joiner
from conclave.system.lifecycle.seals.choice import Seals
from conclave.system.lifecycle.unseal.migration import SealManager
from conclave.system.lifecycle.unseal.opening import Opening
from conclave.system.lifecycle.unseal.recovery_keys import NO_RECOVERY_KEYS, Recovery
from conclave.system.lifecycle.unseal.retrying import Retrying

log = logging.getLogger(__name__)

REPAIR_SECONDS_MAX: Final = 6.0
"""How long a share waits for the repair of this node's state."""
REPAIR_POLL_SECONDS: Final = 0.05
HALF_INITIALIZED: Final = (
    "this node has an identity but no keys: its initialization was interrupted, or its state has not arrived yet; "
    "if it founded its cluster, wipe its data directory and initialize or restore again"
)
NO_MIGRATION: Final = "can't perform a seal migration, no migration seal found"
MIGRATION_PENDING: Final = "migrate option not provided and seal migration is pending"
AWAITS_MIGRATION: Final = (
    "the configuration requires a seal migration; enter the shares with `operator unseal -migrate`"
)
OTHER_SEAL: Final = (
    "its configured seal differs from the cluster's, so it would stay sealed at its next restart; "
    "correct its seal block, or complete the migration"
)
SEAL_UNHEALTHY: Final = "this node cannot check or change its seal; its log has the reason"


class Unsealer:
    """Unseals one node.

    Attributes:
        progress: the entered shares.
        automatic: the attempts that need no operator.
    """

    def __init__(self, vault: Vault, seals: Seals, joiner: Joiner, opening: Opening, seal_manager: SealManager) -> None:
        self.progress = Progress()
        self.automatic = Retrying(self._attempt, "cannot unseal automatically; will retry")
        self._vault = vault
        self._seals = seals
        self._joiner = joiner
        self._opening = opening
        self._seal_manager = seal_manager
        self._is_held = False  # An operator has sealed this node, so it must not unseal itself.
        self._entered_for = ""  # the seal's type when the last share was entered
        self._lock = asyncio.Lock()  # a request to join makes its own attempt

    def seal_config(self) -> SealConfig | None:
        """Return the seal configuration of the state, or of the cluster to join; None without both."""
        stored = self._vault.store.overlay.get(SEAL_CONFIG_KEY, uncommitted=False)
        if stored is not None:
            return SealConfig.decode(stored)
        return self._joiner.contacted.seal_config if self._joiner.contacted is not None else None

    def is_migrating(self, config: SealConfig) -> bool:
        """Tell whether this node waits for the shares of a migration, or for its completion."""
        return self._seals.is_migration(config) and (
            self._vault.is_sealed or self._seal_manager.migration_key is not None
        )

    @property
    def warning(self) -> str:
        """The current problem of the seal, for the status; empty without one."""
        if self._vault.is_sealed:
            return self._vault.health.message(Check.STATE) or self.automatic.fault
        return SEAL_UNHEALTHY if self._seal_manager.housekeeping.fault else ""

    def hold(self) -> None:
        """Keep this node sealed until an operator unseals it."""
        self._is_held = True
        self._seal_manager.migration_key = None

    def seal_config_changed(self) -> None:
        """Discard the shares that were entered so far, because they belong to an old key."""
        # The shares stay in two cases. A node that is behind may only now be applying a change from before they were entered.
        # And a change of the seal's type is a migration, which keeps the shares valid.
        if self.progress.count and not self._opening.is_behind and self._known_config().type == self._entered_for:
            self.progress.reset()

    # -- with shares --

    async def enter(self, text: str, *, is_migration: bool) -> None:
        """Enter one key share or recovery key; see `Unsealing.unseal`."""
        if is_migration and self._seals == Seals():  # No automatic seal is configured, neither a new nor an old one.
            raise InvalidRequest(NO_MIGRATION)
        if not self._vault.is_sealed:
            return
        share = parse_share(text)
        if not await self._is_sealed_and_up_to_date():
            return
        config = self._known_config()
        self._check_entry(config, is_migration=is_migration)
        self._entered_for = config.type
        key = self.progress.add(share, threshold=config.secret_threshold)
        if key is None:  # More shares are needed.
            return
        await self._open(await self._unseal_key_for(key))
        self._is_held = False
        if is_migration:  # The seal manager migrates with this key when this node leads.
            self._seal_manager.migration_key = key
            self._seal_manager.housekeeping.wake()
        self.automatic.wake()

    def _check_entry(self, config: SealConfig, *, is_migration: bool) -> None:
        # A migration is pending if the configuration asks for another seal than the state has (`seals/choice.py`). The
        # argument `is_migration` only says whether the operator has sent `migrate`.
        is_pending = self._seals.is_migration(config)
        if is_pending and not is_migration:
            raise InvalidRequest(MIGRATION_PENDING)
        # A needless `migrate` is usually accepted: another node may have just completed the migration. It is rejected only
        # if an operator has sealed this node, and the configuration has no old seal to migrate from.
        is_flag_needless = is_migration and not is_pending
        if is_flag_needless and self._is_held and self._seals.disabled is None:
            raise InvalidRequest(NO_MIGRATION)
        if config.is_automatic:
            self._seals.service_for(config)  # This raises if the state's key service is not configured.
            if not config.secret_shares:
                raise InvalidRequest(NO_RECOVERY_KEYS)

    async def _unseal_key_for(self, entered: bytes) -> bytes:
        """Return the unseal key: the entered key itself, or the service's if the entered key is the recovery key."""
        while (config := self._known_config()).is_automatic:
            try:
                unseal_key = await self._seals.unseal_key(config)
            except SealFailed as error:  # the client gets only the kind of failure
                log.warning("cannot unseal with recovery keys", extra={"reason": str(error)})
                raise
            if config == self.seal_config():  # the seal may change during the call
                # The record that verifies the recovery key opens only with a key derived from the unseal key. So the service
                # is called before the entered key is checked.
                Recovery.read(config, join_proofs.join_key(unseal_key)).verify(entered)
                return unseal_key
        return entered

    # -- without an operator --

    async def join_now(self) -> None:
        """Join the cluster that has just responded, if it has an automatic seal.

        Raises:
            RequestError: that failed; this node is uninitialised again.
        """
        try:
            await self._attempt()
        except RequestError:
            # A node that is no longer detached has joined, so an error after that is not raised.
            if self._vault.replica.node_state is NodeState.DETACHED:
                self._joiner.forget()
                raise

    async def _attempt(self) -> None:
        """Report whether the configured seal fits the state, and unseal through the key service if this node should."""
        self._vault.health.report(Check.SEAL_CONFIG, await self._mismatch())
        async with self._lock:
            await self._finish_migration()
            if self._needed_config() is None or not await self._is_sealed_and_up_to_date():
                return
            while (config := self._needed_config()) is not None:
                unseal_key = await self._seals.unseal_key(config)
                if config == self._needed_config():  # If the seal has changed during the call, fetch the key again.
                    await self._open(unseal_key)
                    return

    async def _mismatch(self) -> str:
        """Return how the configured seal differs from that of the state; empty if it unseals this node."""
        config = self.seal_config()
        is_sealed = self._vault.is_sealed
        if config is not None and self._seals.is_migration(config):
            return AWAITS_MIGRATION if is_sealed else OTHER_SEAL
        if config is not None and config.stored_key is not None:
            # A seal with another fingerprint may only have another address or a newer key, and still open the state. An
            # unsealed node tries that now, instead of finding out at its next restart.
            try:
                if self._seals.service_for(config).fingerprint != config.stored_key.fingerprint and not is_sealed:
                    await self._seals.unseal_key(config)
            except SealFailed as error:
                return str(error) if is_sealed else OTHER_SEAL
        return ""

    def _needed_config(self) -> SealConfig | None:
        """Return the seal configuration if this node should unseal itself now.

        Raises:
            InvalidRequest: it waits for the shares of a migration.
        """
        if not self._vault.is_sealed or self._is_held or self._vault.replica.node_state is NodeState.REMOVED:
            return None
        config = self.seal_config()
        if config is None:
            return None
        if self._seals.is_migration(config):
            raise InvalidRequest(AWAITS_MIGRATION)
        return config if config.is_automatic else None

    async def _finish_migration(self) -> None:
        """Drop the key from the shares of a migration once that is complete.

        After a migration to key shares, this node may be sealed because it has missed the new root key. The dropped key is
        then the unseal key, so it is used once more. `_open` leaves an unsealed node as it is.
        """
        key = self._seal_manager.migration_key
        config = self.seal_config()
        if key is None or config is None or self._seals.is_migration(config):
            return
        self._seal_manager.migration_key = None
        if not config.is_automatic:
            await self._open(key)

    # -- common parts --

    def _known_config(self) -> SealConfig:
        config = self.seal_config()
        if config is None:
            fault = self._vault.membership.store_fault or self._vault.health.message(Check.STATE)
            if fault:
                raise Unavailable(fault)
            raise InvalidRequest(HALF_INITIALIZED)
        return config

    async def _is_sealed_and_up_to_date(self) -> bool:
        """Wait briefly for the current seal configuration; return whether this node is still sealed."""
        if self._vault.replica.node_state is NodeState.DETACHED:
            await self._joiner.contact_again()
        else:
            await self._opening.catch_up()
            await self._wait_for_repair()
        return self._vault.is_sealed

    async def _wait_for_repair(self) -> None:
        """Wait briefly for a repair that may come, because the records for unsealing may be among the damaged ones."""
        store = self._vault.store
        # The only member of a cluster gets no repair. But a node that has lost its whole state knows no members, so it
        # counts as alone only if it has applied entries.
        applied_index, _ = store.applied
        is_alone = applied_index > 0 and len(self._vault.membership.peers()) <= 1
        if not store.is_corrupt or is_alone:
            return
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(REPAIR_SECONDS_MAX):
                while self._vault.health.message(Check.STATE):  # noqa: ASYNC110  # rare, and without an event
                    await asyncio.sleep(REPAIR_POLL_SECONDS)
            await self._opening.catch_up()

    async def _open(self, unseal_key: bytes) -> None:
        self.progress.reset()
        if self._vault.replica.node_state is NodeState.DETACHED:
            # The node proves that it has the key, and so becomes a member. It is unsealed when the cluster's state arrives.
            await self._joiner.prove(unseal_key)
            await self._opening.open_when_there(unseal_key)
            await self._joiner.await_outcome()
        elif self._vault.is_sealed and self._vault.replica.node_state is not NodeState.REMOVED:
            await self._open_own_state(unseal_key)

    async def _open_own_state(self, unseal_key: bytes) -> None:
        """Open the state. If that reveals damage, try again after the repair."""
        store = self._vault.store
        was_corrupt = store.is_corrupt
        try:
            await self._opening.open(unseal_key)
        except InvalidRequest:
            if store.is_corrupt and not was_corrupt:
                await self._wait_for_repair()
                await self._open(unseal_key)
                return
            # A damaged state can reject the right shares. So report the damage, if there is any, instead of a wrong key.
            store.gate.require_intact()
            raise
