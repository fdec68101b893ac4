"""The leader's changes of the seal: a migration, a new key in the key service, new recovery keys, or a new root key.

The *unseal key* wraps the root key, which wraps the keyring. With a Shamir seal, the operators' key shares combine to the
unseal key. With an *automatic* seal, a *key service* such as a KMS encrypts it, and the shares combine to a *recovery key*,
which only authorises operations (`recovery_keys.py`). The *seal block* of a node's configuration names that service. A
*migration* moves the stored seal to the one that this block describes.

Rules it enforces:

* Each change is one log entry with a new root key and a new key term (`root_key_rotation.py`). After a crash, the state has
  either the old seal or the new one.
* Unless the key shares stay in use, the entry also has a new unseal key. The old seal then opens no later write.
* The key service is called before the entry is built. The entry is rejected if the seal has changed in the meantime.
* A migration needs a quorum of the current shares, entered at this node with `migrate`. The shares stay the same: key shares
  become recovery keys, and recovery keys become key shares.
* After the seal has moved to another key of the service, the operator may be about to delete the previous, *retired* key. A
  node whose seal block still names that key must not move the seal back when it leads. Only a migration may do so.

See docs/internals/adr/0017-automatic-unseal.md.
"""

import logging
import os
from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec import structs

from conclave.core.context.request_context import RequestContext
from conclave.core.core_node import CoreNode
from conclave.core.scope import ENDED, Scope
from conclave.core.seal.batch_keys import revoke_batch_tokens
from conclave.core.seal.keys import Keys
from conclave.core.seal.member_secrets import read_secret
from conclave.core.seal.rekey_results import carry_result
from conclave.core.seal.unseal_public_key import current_public_key, put_unseal_key, store_public_key
from conclave.core.state.local_records import JOIN_KEY
from conclave.core.state.view import StateView
from conclave.sdk.engine import Response
from conclave.sdk.errors import InvalidRequest, Unavailable
from conclave.sdk.seals import KeyService, SealFailed
from conclave.storage.barrier.keyring import KEY_BYTES
from conclave.storage.barrier.seal import (
    ROOT_KEY_KEY,
    SEAL_CONFIG_KEY,
    SealConfig,
    unwrap_root_key,
    wrap_root_key,
    wrap_root_key_for,
)
from conclave.storage.errors import WrongKey
from conclave.system.lifecycle.join.joiner import WRONG_KEY
from conclave.system.lifecycle.seals.choice import Seals
from conclave.system.lifecycle.unseal.recovery_keys import Recovery
from conclave.system.lifecycle.unseal.retrying import Retrying
from conclave.system.lifecycle.unseal.root_key_rotation import CHANGING, NO_PUBLIC_KEY, RootKeyRotation, RootKeyWriter

log = logging.getLogger(__name__)

CHECK_SECONDS: Final = 600.0
"""How often the leader checks that the key service works, and whether its key was rotated."""
MIGRATING: Final = "a seal migration is in progress; try again when it is complete"
ON_SECONDARY: Final = "a DR secondary cannot migrate its seal; restore the previous seal block, or promote the cluster"
RETIRED_KEY: Final = "this node's seal block names the previous key; restart it with the new block, or migrate back"
OWN_SERVICE: Final = (
    "the new seal's key service is this cluster itself, so nothing could unseal it after a restart; "
    "set the seal's address to another cluster"
)


def put_seal(view: StateView, config: SealConfig, unseal_key: bytes, root_key: bytes) -> None:
    """Store a seal configuration, the wrapped root key, and the data derived from the unseal key."""
    view.transaction.put(SEAL_CONFIG_KEY, config.encode())
    view.transaction.put(ROOT_KEY_KEY, wrap_root_key(unseal_key, root_key))
    put_unseal_key(view, Keys(root_key, view.barrier), unseal_key)


async def new_seal(service: KeyService, recovery: Recovery) -> tuple[SealConfig, bytes]:
    """Create an unseal key for a key service; return the seal configuration and the key.

    Raises:
        SealFailed: the service does not work.
    """
    unseal_key = os.urandom(KEY_BYTES)
    return recovery.seal_config(service.type, unseal_key, await service.store(unseal_key)), unseal_key


def _with_retired_key(before: SealConfig, config: SealConfig) -> SealConfig:
    """Return `config` with its *retired key*: the service key that the seal had before it last moved to another one.

    A move changes both the key id and the fingerprint, a hash of the seal block's settings that locate the key. If the
    service only rotates its key, the fingerprint stays. Without a move, the retired key stays the same.
    """
    old = before.stored_key
    new = config.stored_key
    if old is None or new is None:
        return config
    is_moved = old.fingerprint != new.fingerprint and old.key_id != new.key_id
    return structs.replace(config, retired_key=old.service_key if is_moved else before.retired_key)


async def _renewed_seal(before: SealConfig, service: KeyService, recovery: Recovery) -> tuple[SealConfig, bytes]:
    """Like `new_seal`, but raise `SealFailed` if the service has used the retired key."""
    config, unseal_key = await new_seal(service, recovery)
    assert config.stored_key is not None, "the seal has a service"
    if config.key_id != before.key_id and config.stored_key.service_key == before.retired_key:
        raise SealFailed(RETIRED_KEY)
    return config, unseal_key


class SealManager:
    """Changes the seal while this node is active.

    Args:
        node: the core, with the state.
        seals: of this node's configuration.
        root_key_rotation: commits the changes.
        on_migrated: called when the entry of a migration is built.
        is_own_cluster: tells whether an id is that of this cluster.

    Attributes:
        migration_key: the key from the shares that were entered with `migrate`, until the migration is complete.
        housekeeping: migrates, and follows rotations of the service's key.
    """

    def __init__(
        self,
        node: CoreNode,
        seals: Seals,
        root_key_rotation: RootKeyRotation,
        on_migrated: Callable[[], None],
        is_own_cluster: Callable[[str], bool],
    ) -> None:
        self.migration_key: bytes | None = None
        self.housekeeping = Retrying(self._keep_up, "cannot check or change the seal; will retry", CHECK_SECONDS)
        self._scope = ENDED
        self._node = node
        self._seals = seals
        self._root_key_rotation = root_key_rotation
        self._on_migrated = on_migrated
        self._is_own_cluster = is_own_cluster

    async def keep_up(self, scope: Scope) -> None:
        """Run the housekeeping, on the active node."""
        self._scope = scope
        await self.housekeeping.run()

    def verify(self, key: bytes) -> None:
        """Check the key from a quorum of shares against the newest state: the unseal key, or the recovery key.

        Raises:
            InvalidRequest: it is wrong.
        """
        if self._newest().is_automatic:
            self._recovery().verify(key)
            return
        try:
            unwrap_root_key(key, self._record(ROOT_KEY_KEY))
        except WrongKey as error:
            raise InvalidRequest(WRONG_KEY) from error

    def require_no_migration(self) -> None:
        """Reject other changes of keys during a migration."""
        if self.migration_key is not None:
            raise InvalidRequest(MIGRATING)

    async def prepare(self, recovery: Recovery | None = None) -> RootKeyWriter:
        """Prepare a new unseal key for the current automatic seal, optionally with a new recovery key.

        This calls the key service. The returned function stores the new seal, in the entry that has the new root key.

        Raises:
            SealFailed: this node lacks the seal, or its service does not work.
            InvalidRequest: a migration is in progress.
        """
        self.require_no_migration()
        before = self._newest()
        recovery = recovery or self._recovery()
        service = self._seals.service_for(before)
        assert before.stored_key is not None, "the seal has a service"
        if service.fingerprint != before.stored_key.fingerprint:
            # This node's seal block differs from the one that has stored the key. It may be outdated, and must then not
            # revert a change. So it has to prove that it opens the current seal; otherwise this call raises.
            await service.fetch(before.stored_key)
        config, unseal_key = await _renewed_seal(before, service, recovery)
        return partial(self._replace, before, config, unseal_key)

    async def replace_root_key(
        self, ctx: RequestContext, *, is_full: bool = False, ends_batch_tokens: bool = False
    ) -> None:
        """Replace the root key, and keep the shares; see `RootKeyRotation.change`."""
        self.require_no_migration()
        committed = self._node.store.overlay.get(SEAL_CONFIG_KEY, uncommitted=False)
        is_automatic = committed is not None and SealConfig.decode(committed).is_automatic
        write = await self.prepare() if is_automatic else self._store_root_key

        def step(inner: RequestContext, root_key: bytes) -> Response:
            write(inner.view, root_key)
            if ends_batch_tokens:
                revoke_batch_tokens(inner.view, inner.view.barrier.keyring.active)
            return Response()

        await self._root_key_rotation.change(ctx, step, is_full=is_full)

    def _store_root_key(self, view: StateView, root_key: bytes) -> None:
        """Replace the root key, and keep the unseal key (a `RootKeyWriter`).

        The unseal key of a Shamir seal is not available here. So a public key that was derived from it wraps the root key
        (`storage/barrier/seal.py`).

        Raises:
            InvalidRequest: the current key shares were never entered at an active node.
        """
        keys = self._node.serving_keys()
        # The state may lack the public key that this node knows from its own unsealing. Every later leader needs it, to check
        # that a joining node has the unseal key (`core/seal/join_proofs.py`).
        store_public_key(view, keys)
        public_key = current_public_key(view, keys)
        if public_key is None:
            raise InvalidRequest(NO_PUBLIC_KEY)
        view.transaction.put(ROOT_KEY_KEY, wrap_root_key_for(public_key, root_key))

    async def _keep_up(self) -> None:
        """Run one round of the housekeeping: a migration whose shares were entered, or else the check of the key service."""
        if self._node.store.gate.holds_writes:  # This primary is still checking whether a secondary was promoted.
            return
        before = self._newest()
        # `is_migration`: this node's seal blocks ask for another seal than the state has. `seals/choice.py` lists the cases.
        if self._seals.is_migration(before):
            if self.migration_key is not None:
                await self._migrate(before, self.migration_key)
        elif before.is_automatic:
            await self._follow_rotation(before)

    async def _migrate(self, before: SealConfig, key: bytes) -> None:
        if self._node.role.is_secondary:
            raise InvalidRequest(ON_SECONDARY)
        try:
            self.verify(key)
        except InvalidRequest:
            self.migration_key = None
            log.warning("the shares were replaced during the seal migration; restart this node and enter the new ones")
            return
        if self._seals.current is None:  # The new seal is Shamir's, so the entered recovery key becomes the unseal key.
            config = SealConfig(before.secret_shares, before.secret_threshold)
            unseal_key = key
        else:
            config, unseal_key = await new_seal(self._seals.current, Recovery.of(key, before))
            if self._is_own_cluster(await self._seals.current.cluster_id()):
                raise SealFailed(OWN_SERVICE)

        def write(view: StateView, root_key: bytes) -> None:
            self._replace(before, config, unseal_key, view, root_key)
            self._on_migrated()

        await self._root_key_rotation.change_in_background(self._scope, write)
        log.info("seal migration complete", extra={"from": before.type, "to": config.type})

    async def _follow_rotation(self, before: SealConfig) -> None:
        """Check that the service still opens the state, and move to the newest version of its key."""
        recovery = self._recovery()
        await self._seals.unseal_key(before)  # only a check: it raises if the service cannot decrypt the key
        if self._node.role.is_secondary:  # Only the primary adds key terms.
            return
        # Encrypting a new unseal key shows which key the service uses now. If that is still the same, the result is dropped.
        config, unseal_key = await _renewed_seal(before, self._seals.service_for(before), recovery)
        if config.key_id != before.key_id:
            write = partial(self._replace, before, config, unseal_key)
            await self._root_key_rotation.change_in_background(self._scope, write)
            log.info("the seal uses a new key", extra={"key_id": config.key_id})

    def _replace(
        self, before: SealConfig, config: SealConfig, unseal_key: bytes, view: StateView, root_key: bytes
    ) -> None:
        """Store a new seal in place of `before`. With its first three arguments bound, this is a `RootKeyWriter`."""
        if self._newest() != before:
            raise Unavailable(CHANGING)
        if before.is_automatic and config.is_automatic:
            # A client can fetch the stored result of a rekeying again, with a proof that depends on the *join key*. That key
            # comes from the unseal key, so `put_seal` replaces it. `carry_result` first saves the old one with the result.
            carry_result(view, self._node.serving_keys())
        put_seal(view, _with_retired_key(before, config), unseal_key, root_key)

    def _recovery(self) -> Recovery:
        """Return what verifies the recovery key. The join key, which is derived from the unseal key, opens that record."""
        node = self._node
        keys = self._node.serving_keys()
        join_key = read_secret(node.view(keys, node.store.writing()), keys, JOIN_KEY)
        assert join_key is not None, "written with each unseal key"
        return Recovery.read(self._newest(), join_key)

    def _newest(self) -> SealConfig:
        """Return the seal configuration, including a change that is proposed but not yet committed."""
        return SealConfig.decode(self._record(SEAL_CONFIG_KEY))

    def _record(self, key: bytes) -> bytes:
        value = self._node.store.overlay.get(key, uncommitted=True)
        assert value is not None, "an unsealed node has all records of its seal"
        return value
