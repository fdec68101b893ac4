"""Reports until when earlier keys validate batch tokens, and bounds the keys that older releases have used.

A batch token has no record, so anybody with its key can forge one. A replaced key therefore validates tokens only until its
*bound*, a time by which all tokens that it has issued have expired. Older releases store no bounds, and their tokens are
unknown. So their keys get an estimate: the present time, plus the longest lifetime that any issuer allows.
`core/seal/batch_keys.py` has the rules.
"""

import asyncio
from collections.abc import Iterator
from itertools import chain
from typing import Final

from conclave.core.core_node import CoreNode
from conclave.core.routing.mounts import IDENTITY_PATH
from conclave.core.routing.namespaces import ROOT_NAMESPACE
from conclave.core.scope import Scope
from conclave.core.seal.batch_keys import UNBOUNDED_NS, assume_issued, earlier_until_ns, has_all_bounds
from conclave.core.state.view import StateView
from conclave.core.tokens.store import imported_keys_until_ns
from conclave.formats.durations import NANOSECONDS
from conclave.formats.timestamps import rfc3339
lazy from conclave.engines.identity.oidc.records import Client

EXPIRY_FIELD: Final = "old_batch_keys_expire_time"
UNKNOWN: Final = "unknown"
ASSUMED_SECONDS_MIN: Final = 32 * 86_400
"""The default of `max_lease_ttl`, which may have been lowered after a token was issued."""
RETRY_SECONDS: Final = 1.0


def old_keys_expiry(node: CoreNode, view: StateView) -> str | None:
    """Return when earlier and imported keys stop validating batch tokens; None if they have, `UNKNOWN` before an estimate."""
    _, keyring = node.serving_keys().stored_in(view.transaction)
    until_ns = max(earlier_until_ns(view, keyring.active), imported_keys_until_ns(view))
    if until_ns == UNBOUNDED_NS:
        return UNKNOWN
    if until_ns <= view.now_ns:
        return None
    # The time is rounded up to a whole second.
    until_seconds = -(-view.to_wall(until_ns) // NANOSECONDS)
    return rfc3339(until_seconds * NANOSECONDS)


async def bound_unknown_terms(node: CoreNode, scope: Scope) -> None:
    """Run until all key terms, the numbered keys of the keyring, have their bounds."""
    while not has_all_bounds(node.reading()):
        is_committed = await _store_estimate(node, scope)
        if not is_committed:
            await asyncio.sleep(RETRY_SECONDS)


async def _store_estimate(node: CoreNode, scope: Scope) -> bool:
    root = node.reading()
    seconds = ASSUMED_SECONDS_MIN
    for namespace in chain([ROOT_NAMESPACE], root.namespaces.descendants(ROOT_NAMESPACE)):
        seconds = max(seconds, *_ttls_seconds(root.within(namespace)))
        await asyncio.sleep(0)  # Let requests run between two namespaces.

    def store(view: StateView) -> None:
        if not has_all_bounds(view):
            _, keyring = node.serving_keys().stored_in(view.transaction)
            assume_issued(view, keyring, view.now_ns + seconds * NANOSECONDS)

    return await node.commit(scope, store)


def _ttls_seconds(view: StateView) -> Iterator[int]:
    """Yield the maximum lifetime of a batch token for each issuer in a namespace.

    The issuers are the auth mounts, and the OIDC clients, whose access tokens are batch tokens, too.
    """
    yield view.limits.max_lease_ttl_seconds
    for mount in view.router.mounts:
        if mount.is_auth:
            yield mount.max_lease_ttl_seconds
        elif mount.path == IDENTITY_PATH and not view.is_sealed:
            storage = view.mount_storage(mount.uuid)
            for name in storage.list("oidc/client/"):
                if client := storage.get(f"oidc/client/{name}", Client):
                    yield client.access_token_ttl_seconds
