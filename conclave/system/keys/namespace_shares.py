"""Changes the key shares of a namespace that has its own seal (`namespaces.py`).

`system/keys/routes/rekeying.py` runs the same *ceremony* as for the cluster: an operator starts it and gets a *nonce*, and
the current shares are then entered one by one, each with that nonce. This module keeps the ceremonies, and stores their
result.

The new shares are only in the response to the last share. If that response were lost, nobody could unseal the namespace. So
it is stored for `RESULT_SECONDS`, and the client that sent the last share can enter it again to get the response (compare
`core/seal/rekey_results.py`). Each new leader starts that period again, so an outage does not use it up.

Only the last share and the nonce together decrypt the stored response, and the nonce is never stored. So leaked shares and a
copy of the disk do not reveal the new shares.
"""

import asyncio
import contextlib
import hmac
from functools import partial
from typing import Any, Final

import msgspec
from msgspec import structs

from conclave.cluster.errors import ClusterError
from conclave.core.context.request_context import RequestContext, core_context
from conclave.core.local_node import Event, LocalNode
from conclave.core.routing.namespaces import REKEY_RESULTS, NamespaceSeal
from conclave.core.scope import Scope
from conclave.core.seal.rekey_results import RESULT_SECONDS
from conclave.core.state.view import AREA_NAMESPACES, AREA_UNSEALED, StateView
from conclave.sdk.engine import Context, Response
from conclave.sdk.errors import InvalidRequest, RequestError
from conclave.storage.barrier.keyring import unwrap, wrap
from conclave.storage.errors import WrongKey
from conclave.system.keys.namespaces import NamespaceRotation, seal_of
from conclave.system.lifecycle.unseal.ceremonies import NOT_STARTED, NewShares, Rekey
from conclave.system.lifecycle.unseal.pgp_keys import Backup, Backups
lazy from conclave.core.seal.namespace_seals import SHARES_MAX, unwrapped_key, with_public_key

CHANGES_MAX: Final = 4096
"""Each change adds about 50 bytes to the record of the namespace, which every request to it reads."""

_PURPOSE: Final = b"conclave namespace rekey result v1"


class NamespaceShares:
    """The ceremonies of namespaces, in the memory of the leader."""

    def __init__(self, node: LocalNode, rotation: NamespaceRotation) -> None:
        self._node = node
        self._rotation = rotation
        # Each unsealed namespace has a record in `AREA_UNSEALED`, and sealing deletes it. The overlay reports only the
        # storage key of a deleted record, so a ceremony is kept under that key.
        self._ceremonies: dict[bytes, Rekey] = {}

    def hold_ceremonies(self, scope: Scope) -> None:
        """Discard all ceremonies when the scope ends or the cluster's role changes, and each when its namespace is sealed."""
        node = self._node
        scope.defer(self._ceremonies.clear)
        node.subscribe(scope, Event.ROLE_CHANGED, self._ceremonies.clear)
        unsealed = node.reading().barrier.area_ids[AREA_UNSEALED]
        scope.defer(node.store.overlay.subscribe(unsealed, self._record_changed))

    def _record_changed(self, _index: int, storage_key: bytes) -> None:
        if self._node.store.reading().get(storage_key) is None:
            self._ceremonies.pop(storage_key, None)

    def ceremony(self, view: StateView) -> Rekey:
        """Return the ceremony of a namespace, started or not. That of a sealed namespace is a new one, which is not kept."""
        seal_of(view)  # This raises if the namespace has no seal of its own.
        storage_key = view.root.area(AREA_UNSEALED).directory.key_of(view.namespace.id)
        return Rekey() if view.is_sealed else self._ceremonies.setdefault(storage_key, Rekey())

    async def change(
        self,
        ctx: RequestContext,
        created: NewShares,
        share: bytes,
        nonce: str,
        complete: Response,
        sender: dict[str, str],
    ) -> Response:
        """Put new shares and a new key of the namespace into effect, and store the response to the last share.

        Args:
            created: the new unseal key and its shares.
            share: the last share that was entered.
            nonce: the one that came with that share.
            complete: the response to that share.
            sender: fields that are stored with the response, and reserve it for this client.
        """
        assert ctx.attempt is not None, "only the leader runs ceremonies"
        numbers = created.config
        rekey = self.ceremony(ctx.view)
        # A ceremony may end with a *verification*, in which a quorum of the new shares is entered under another nonce. So
        # `nonce` may differ from the ceremony's own. That one is empty or different once the ceremony is cancelled.
        ceremony_nonce = rekey.nonce
        # `new_key` generates the namespace's next encryption key, and sends it to the members before `store` commits it.
        async with self._rotation.new_key(ctx.attempt.leadership, ctx.view.namespace.id) as new_key:

            def store(context: Context) -> Response:
                inner = core_context(context)
                is_cancelled = not ceremony_nonce or self.ceremony(inner.view).nonce != ceremony_nonce
                if is_cancelled:
                    raise InvalidRequest(NOT_STARTED)
                # First the seal gets the public key of the new unseal key. `new_key.store` then wraps all keys of the
                # namespace for that public key, the `earlier` ones and the new one. So only the new shares open them.
                seal = with_public_key(seal_of(inner.view), created.key, new_key.earlier)
                new_key.store(
                    inner.view, structs.replace(seal, shares=numbers.secret_shares, threshold=numbers.secret_threshold)
                )
                if rekey.has_backup:
                    Backups(inner.view, is_recovery=False).put(Backup(ceremony_nonce, created.encrypted))
                wrapped = wrap(_key(nonce, share), _PURPOSE, msgspec.json.encode({**(complete.data or {}), **sender}))
                inner.view.root.area(AREA_NAMESPACES).put(REKEY_RESULTS + inner.view.namespace.id, wrapped)
                return complete

            # `conclude` runs `store` as the request's last step, and waits for its commit.
            response = await ctx.conclude(store)
            rekey.finish(ceremony_nonce)
        return response


def require_changeable(ctx: RequestContext, share_count: int) -> None:
    """Check that the request's namespace can get this many new shares."""
    if share_count > SHARES_MAX:
        raise InvalidRequest(f"a namespace has at most {SHARES_MAX} key shares")
    if len(seal_of(ctx.view).predecessors) >= CHANGES_MAX:
        raise InvalidRequest(f"a namespace can change its key {CHANGES_MAX} times at most")


def open_seal(seal: NamespaceSeal, unseal_key: bytes) -> bytes:
    """Return the keys of a namespace, or raise `InvalidRequest`."""
    try:
        return unwrapped_key(seal, unseal_key)
    except WrongKey:
        raise InvalidRequest("invalid key: these shares do not unseal the namespace; enter all of them again") from None


# -- the response to the last share --


def stored_result(view: StateView, nonce: str, share: bytes) -> dict[str, Any] | None:
    """Return the response for this share and nonce, even in a sealed namespace; None if there is none."""
    wrapped = view.root.area(AREA_NAMESPACES).get(REKEY_RESULTS + view.namespace.id) or b""
    try:
        return msgspec.json.decode(unwrap(_key(nonce, share), _PURPOSE, wrapped), type=dict[str, Any])
    except WrongKey:
        return None


def _key(nonce: str, share: bytes) -> bytes:
    return hmac.digest(share, _PURPOSE + nonce.encode(), "sha256")


def expire_results(node: LocalNode, scope: Scope) -> None:
    """Delete each stored response `RESULT_SECONDS` after this node has first seen it."""
    committed = node.reading()
    results = committed.area(AREA_NAMESPACES).directory.directory(REKEY_RESULTS)

    async def expire(storage_key: bytes) -> None:
        seen = results.record_under(storage_key)  # the namespace's id and the encrypted response
        # A failed deletion is tried again after another period. A newer response for the namespace gets a task of its own.
        while seen is not None and results.record_under(storage_key) == seen:
            await asyncio.sleep(RESULT_SECONDS)
            with contextlib.suppress(RequestError, ClusterError):  # during a restore, or under overload
                await node.commit(scope, partial(_delete_result, *seen))

    def changed(_index: int, storage_key: bytes) -> None:
        scope.spawn(expire(storage_key))

    scope.defer(node.store.overlay.subscribe(results.id, changed))
    for storage_key in committed.transaction.keys(results.id):
        scope.spawn(expire(storage_key))


def _delete_result(namespace_id: str, wrapped: bytes, root: StateView) -> None:
    records = root.area(AREA_NAMESPACES)
    if records.get(REKEY_RESULTS + namespace_id) == wrapped:
        records.delete(REKEY_RESULTS + namespace_id)
