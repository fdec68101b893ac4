"""The secrets that let a node into a cluster: the key of the cluster's certificate authority, and the keys of join proofs.

The authority signs the certificates with which members connect to each other. With a *join proof*, a new node
shows that it has the unseal key (`core/seal/join_proofs.py`).

The state holds these secrets, wrapped by the root key (`core/seal/member_secrets.py`). So the restore of another cluster's
snapshot brings the key of a foreign authority, which `ClusterAuthority.keep` then replaces.
`system/keys/authority.py` replaces the authority after `operator rotate -all`.
"""

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from conclave.cluster.errors import ClusterError, NotAlone, NotLeader
from conclave.core.core_node import CoreNode
from conclave.core.scope import Scope
from conclave.core.seal import join_proofs
from conclave.core.seal.keys import Keys
from conclave.core.seal.member_secrets import read_secret, store_secret
from conclave.core.seal.rotation import rotate
from conclave.core.seal.unseal_public_key import current_public_key
from conclave.core.state.clock import note_restore
from conclave.core.state.local_records import AUTHORITY_KEY, JOIN_KEY
from conclave.core.state.view import StateView
from conclave.sdk.errors import InvalidRequest, RequestError
from conclave.storage.errors import StorageError
from conclave.system.lifecycle.unseal.root_key_rotation import NO_PUBLIC_KEY

log = logging.getLogger(__name__)

AUTHORITY_RETRY_SECONDS: Final = 1.0
"""Pause after a new authority could not be stored."""
AUTHORITY_SECONDS_MAX: Final = 3.0
"""How long a joining node waits until the leader has checked that it has its own authority's key."""


def put_first_authority(view: StateView, root_key: bytes, authority_key: bytes) -> None:
    """Store the key of a new cluster's authority, in the entry that founds the cluster."""
    store_secret(view, Keys(root_key, view.barrier), AUTHORITY_KEY, authority_key)


class ClusterAuthority:
    """One node's access to these secrets.

    Args:
        wake_background: called after each attempt to store a new authority.
    """

    def __init__(self, node: CoreNode, wake_background: Callable[[], None]) -> None:
        self._node = node
        self._wake_background = wake_background
        self._keeping: asyncio.Task[None] | None = None

    def key(self) -> bytes | None:
        """Return the key of the cluster's authority; None while this node is sealed."""
        view = self._node.reading_if_unsealed()
        keys = self._node.keys
        return None if view is None or keys is None else read_secret(view, keys, AUTHORITY_KEY)

    def required_key(self) -> bytes:
        """Return the key of the cluster's authority.

        Raises:
            NotLeader: this node is sealed.
        """
        return self._secret(AUTHORITY_KEY)

    def join_keys(self) -> join_proofs.JoinKeys:
        """Return the keys of challenges and proofs.

        Raises:
            NotLeader: this node is sealed.
            InvalidRequest: the public key of the seal is unknown.
        """
        view, keys = self._unsealed()
        public_key = current_public_key(view, keys)
        if public_key is None:
            raise InvalidRequest(NO_PUBLIC_KEY)
        join_key = self._secret(JOIN_KEY)
        # This is the root key of the state that was read. During a rotation, `keys` can also hold another one.
        root_key, _ = keys.stored_in(view.transaction)
        return join_proofs.JoinKeys(join_key, root_key, public_key)

    def _unsealed(self) -> tuple[StateView, Keys]:
        view = self._node.reading_if_unsealed()
        keys = self._node.keys
        if view is None or keys is None:
            raise NotLeader
        return view, keys

    def _secret(self, name: str) -> bytes:
        secret = read_secret(*self._unsealed(), name)
        assert secret is not None, "written when the cluster was founded"
        return secret

    # -- on the active node --

    def keep(self, scope: Scope) -> None:
        """Store the key of this node's own authority, if the state has another one."""
        self._keeping = scope.spawn(self._keep(scope))
        scope.defer(self._forget_task)

    async def await_check(self) -> None:
        """Wait briefly until `keep` has found this node's own authority in the state."""
        if self._keeping is not None:
            await asyncio.wait([self._keeping], timeout=AUTHORITY_SECONDS_MAX)

    def _forget_task(self) -> None:
        self._keeping = None  # A cancelled task refers to its frames, and so to keys.

    async def _keep(self, scope: Scope) -> None:
        """Ensure that the state holds the key of this node's own authority.

        After restoring a snapshot of another cluster, it holds that cluster's key. This node then creates a new authority,
        and stores it first for itself, then in the state. If it is interrupted in between, the two still differ, and it tries
        again. The keyring also gets a new key term, because the number of records that the other cluster has encrypted
        with the old ones is unknown.
        """
        while scope.is_open:
            try:
                is_stored = await self._store_own_authority(scope)
                if is_stored:
                    return
            except NotAlone as error:
                # Only a cluster of one node can get a new authority in this way, so further attempts are useless.
                log.error("no node can join, and no certificate can be renewed", extra={"reason": str(error)})  # noqa: TRY400
                return
            except (ClusterError, RequestError, StorageError) as error:
                log.warning("cannot store the cluster's authority yet", extra={"reason": str(error)})
            await asyncio.sleep(AUTHORITY_RETRY_SECONDS)

    async def _store_own_authority(self, scope: Scope) -> bool:
        """Make one attempt; return whether the state now holds the key of this node's own authority."""
        node = self._node
        stored = self.key()
        if stored is None:
            return False
        own = await node.membership.own_authority(stored)  # This creates a new authority if the stored key is foreign.
        if own == stored:
            return True

        def store(view: StateView) -> None:
            store_secret(view, node.serving_keys(), AUTHORITY_KEY, own)
            if not node.role.is_secondary:  # A secondary gets the new key term when it is promoted.
                # Add the key term, and record that the state comes from a snapshot, so that the engines' clock tasks run.
                rotate(view, node.serving_keys())
                note_restore(view)

        is_committed = await node.commit(scope, store)
        self._wake_background()
        return is_committed
