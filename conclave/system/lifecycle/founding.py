"""Founds a cluster of one node: creates the keys, and writes the first records.

The keys form a chain. The *keyring* encrypts the records, the *root key* encrypts the keyring, and the *unseal key* opens the
root key. Operators get the unseal key as *key shares*. With an *automatic seal*, a key service protects the unseal key
instead, and the operators' shares are those of a *recovery key*.

Rules it enforces:

* A node founds a cluster only if it has none, is not joining one, and was not invited to one.
* While it founds a cluster, it neither joins one nor founds a second.
* With key shares, the node stays sealed. Only an automatic seal stores the unseal key, encrypted.

Messages recorded from a real server; source: Vault's page "Seal/Unseal".
"""

import contextlib
import logging
import os
import uuid
from collections.abc import Iterator, Sequence
from typing import Final

from msgspec import Struct, structs

from conclave.cluster.errors import JoinRejected, NoQuorum
from conclave.cluster.replica import NodeState
from conclave.core.grants import former
from conclave.core.local_node import LocalNode
from conclave.core.policy.store import PolicyStore
from conclave.core.routing.mounts import MountTable
from conclave.core.seal.batch_keys import start_bounds
from conclave.core.seal.shares import encode_share
from conclave.core.state.local_records import CLUSTER_INFO
from conclave.core.state.state_machine import ProposalResult, result_of
from conclave.core.state.view import AREA_CLUSTER, AREA_MOUNTS
from conclave.sdk.errors import InternalError, InvalidRequest, Unavailable
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import KEY_BYTES, Keyring, wrap_keyring
from conclave.storage.barrier.seal import KEYRING_KEY, SealConfig
from conclave.storage.errors import InvalidSealConfig
from conclave.system.lifecycle.authority import put_first_authority
from conclave.system.lifecycle.info import ClusterInfo
from conclave.system.lifecycle.joining import INVITED, Joining
from conclave.system.lifecycle.seals.choice import Seals
from conclave.system.lifecycle.unseal.ceremonies import NewToken, create_root_token, new_shares, new_token_text
from conclave.system.lifecycle.unseal.migration import new_seal, put_seal
from conclave.system.lifecycle.unseal.opening import Opening
from conclave.system.lifecycle.unseal.pgp_keys import encrypt_shares, encrypt_token
from conclave.system.lifecycle.unseal.recovery_keys import Recovery
from conclave.system.lifecycle.unseal.unsealer import Unsealer

log = logging.getLogger(__name__)

ALREADY_INITIALIZED: Final = "Vault is already initialized"
NOT_FOUNDED: Final = (
    "an initialization, restore or migration was interrupted, and this node has no data; "
    "stop it, wipe its data directory, and do that again"
)


class Initialized(Struct, frozen=True):
    """The result of an initialisation, returned only once: the key shares or recovery keys, and the first token.

    Each is encrypted if it has a PGP key.
    """

    shares: list[bytes]
    root_token: str

    @property
    def shares_hex(self) -> list[str]:
        return [share.hex() for share in self.shares]

    @property
    def shares_base64(self) -> list[str]:
        return [encode_share(share) for share in self.shares]


class Founding:
    """Founds a cluster on one node.

    Args:
        cluster_name: of the new cluster; empty: generated.

    Attributes:
        is_running: whether this node is founding a cluster at this moment.
    """

    def __init__(
        self, node: LocalNode, seals: Seals, joining: Joining, unsealer: Unsealer, opening: Opening, cluster_name: str
    ) -> None:
        self.is_running = False
        self._node = node
        self._seals = seals
        self._joining = joining
        self._unsealer = unsealer
        self._opening = opening
        self._cluster_name = cluster_name

    async def initialize(
        self,
        secret_shares: int,
        secret_threshold: int,
        pgp_keys: Sequence[str] = (),
        root_token_pgp_key: str = "",
        *,
        is_complete: bool = True,
    ) -> Initialized:
        """Found a cluster with this node as its only member. It stays sealed, unless its seal is automatic.

        Args:
            secret_shares: number of shares of the unseal key, 1 to 255; or of the recovery key, 0 to 255.
            secret_threshold: number of shares required to restore that key.
            pgp_keys: a public key for each share, or none.
            root_token_pgp_key: a public key for the root token.
            is_complete: False if the caller has more to write, and then calls `Membership.finish_bootstrap` itself.

        Raises:
            InvalidRequest: the numbers or the public keys are invalid, or there is a cluster already.
            SealFailed: the key service does not work; nothing has changed.
        """
        config = SealConfig(secret_shares, secret_threshold, self._seals.type)
        try:
            config.validate()
        except InvalidSealConfig as error:
            raise InvalidRequest(str(error)) from error
        with self.running():
            created = await self._create(config, pgp_keys, root_token_pgp_key, is_complete=is_complete)
        log.info("initialized", extra={"secret_shares": secret_shares, "secret_threshold": secret_threshold})
        return created

    @property
    def is_initialized(self) -> bool:
        """Whether this node belongs to a cluster or is about to join one."""
        return self._node.replica.node_state is not NodeState.DETACHED or self._joining.is_contacted

    async def find_cluster(self) -> bool:
        """Return `is_initialized`, after a look at the external store, where another node may have founded a cluster.

        Raises:
            Unavailable: that is unknown, because of the store.
        """
        try:
            await self._node.membership.look_for_cluster()
        except NoQuorum as error:
            raise Unavailable(str(error)) from error
        return self.is_initialized

    def require_new(self) -> None:
        """Check that this node may found a cluster.

        Raises:
            InvalidRequest: it has one, is founding or joining one, or was invited to one.
        """
        if self.is_initialized or self.is_running:
            raise InvalidRequest(NOT_FOUNDED if self.is_half_founded else ALREADY_INITIALIZED)
        if self._joining.inviters:
            raise InvalidRequest(INVITED)

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Keep joins and other foundings away during the block; raises like `require_new`."""
        self.require_new()
        self.is_running = True
        try:
            yield
        finally:
            self.is_running = False

    @property
    def is_half_founded(self) -> bool:
        """Whether this node leads a cluster whose first records, such as the seal's configuration, were never committed."""
        is_leader = self._node.replica.node_state is NodeState.LEADER
        return is_leader and not self.is_running and self._unsealer.seal_config() is None

    async def _create(
        self, numbers: SealConfig, pgp_keys: Sequence[str], root_token_pgp_key: str, *, is_complete: bool
    ) -> Initialized:
        """Create the shares and the root token, and found the cluster. `numbers` has the share count and the threshold."""
        # `created.key` is the unseal key, or the recovery key if the seal is automatic.
        created = new_shares(numbers, os.urandom)
        field = "recovery_pgp_keys" if numbers.is_automatic else "pgp_keys"  # the request's field, for error messages
        created = structs.replace(created, encrypted=await encrypt_shares(field, pgp_keys, created.shares))
        token = new_token_text(os.urandom)
        shown_token = token
        if root_token_pgp_key:
            encrypted_token = await encrypt_token("root_token_pgp_key", root_token_pgp_key, token)
            shown_token = NewToken.for_pgp(token, encrypted_token).encoded
        if self._seals.current is None:  # There is no automatic seal.
            await self._found(numbers, created.key, token, is_complete=is_complete)
        else:
            config, unseal_key = await new_seal(self._seals.current, Recovery.of(created.key, numbers))
            await self._found(config, unseal_key, token, is_complete=is_complete)
            await self._opening.open_when_there(unseal_key)  # This unseals the node.
        return Initialized(shares=created.shown, root_token=shown_token)

    async def _found(self, config: SealConfig, unseal_key: bytes, root_token: str, *, is_complete: bool) -> None:
        """Start consensus with this node as the only member, and write the first records in one entry."""
        store = self._node.store
        cluster_id = str(uuid.uuid4())
        try:
            secrets = await self._node.membership.bootstrap(cluster_id)
        except JoinRejected as error:  # Another node on the same store was first.
            raise InvalidRequest(self._node.membership.store_fault or ALREADY_INITIALIZED) from error
        root_key = os.urandom(KEY_BYTES)
        keyring = Keyring.generate(store.now_ns())
        transaction = store.writing()
        transaction.put(KEYRING_KEY, wrap_keyring(root_key, keyring))
        view = self._node.pipeline.view(transaction, Barrier(keyring), store.now_ns())
        name = self._cluster_name or f"vault-cluster-{os.urandom(4).hex()}"
        view.area(AREA_CLUSTER).put(CLUSTER_INFO, ClusterInfo(name, cluster_id))
        put_first_authority(view, root_key, secrets["authority_key"])
        put_seal(view, config, unseal_key, root_key)
        MountTable(view.area(AREA_MOUNTS)).create_defaults(view.random, view.now_ns)
        PolicyStore.of(view).create_defaults(view.now_ns)
        former.note_none_left(view)  # A new cluster has no grants in the form of older releases.
        create_root_token(view, root_token)
        start_bounds(view)  # It has issued no batch tokens yet.
        if await result_of(lambda done: store.commit(transaction, done)) is not ProposalResult.COMMITTED:
            if fault := self._node.membership.store_fault:  # The store has no cluster until the founding is finished.
                raise Unavailable(f"nothing was initialized; try again: {fault}")
            raise InternalError("the first records could not be committed; wipe the data directory and try again")
        await store.flush_up_to(store.overlay.applied_index)
        if is_complete:
            await self._node.membership.finish_bootstrap()
