"""A job of the active node: it makes sure that all member secrets are wrapped by the current root key.

*Member secrets* are the records that lead to membership in the cluster, to key shares or to the root key. A secondary can
read all records of its primary, but lacks the root key, so that key encrypts (*wraps*) them once more
(`core/seal/member_secrets.py`).

Two cases need this job. An older release has stored the records unwrapped. And a restore into a damaged state can bring back
records that an earlier root key has wrapped.
"""

import asyncio
import contextlib
from typing import Final

from conclave.cluster.errors import ClusterError
from conclave.core.core_node import CoreNode
from conclave.core.scope import Scope
from conclave.core.seal.member_secrets import wrap_secrets
from conclave.core.seal.unseal_public_key import store_public_key
from conclave.core.state.view import StateView
from conclave.sdk.errors import Unavailable
from conclave.storage.errors import StorageError
from conclave.system.lifecycle.unseal.root_key_rotation import earlier_root_keys

RETRY_SECONDS: Final = 1.0
"""The pause after an attempt that was not committed, for example because the leader holds back all writes."""


async def wrap_member_secrets(node: CoreNode, scope: Scope) -> None:
    """Try until the wrapped secrets are committed, or the scope ends. The active node of a secondary runs this, too."""

    def step(view: StateView) -> None:
        keys = node.serving_keys()
        wrap_secrets(view, keys, earlier_root_keys(view, keys))
        store_public_key(view, keys)  # The public key of the unseal key is a member secret, which the state may lack.

    while scope.is_open:
        try:
            with contextlib.suppress(ClusterError, Unavailable):
                if await node.commit(scope, step):
                    return
        except StorageError as error:
            node.failure(error)  # This reports the error. The loop goes on.
        await asyncio.sleep(RETRY_SECONDS)
