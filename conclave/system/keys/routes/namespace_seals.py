"""sys/namespaces/NAME/seal, unseal, seal-status and delete-sealed: namespaces with their own key.

Such a namespace encrypts its records with its own key. Its *seal* stores that key wrapped, so that only the *unseal key*
opens it, which the operators' shares combine to (`core/seal/namespace_seals.py`). The namespace is unsealed while it has a
record in `AREA_UNSEALED`. The leader collects the shares; `core/node/namespace_keys.py` passes the key to the other nodes.

Source: OpenBao's API page "sys/namespaces"; messages and JSON recorded from a real server.
"""

from dataclasses import dataclass
from typing import Annotated, Final

from msgspec import Meta, Struct, structs

from conclave.core.background import namespace_lifecycle
from conclave.core.context.request_context import RequestContext, core_context
from conclave.core.events.emitting import emit_namespace
from conclave.core.node.namespace_keys import NamespaceKeys
from conclave.core.routing.namespaces import Namespace, NamespaceSeal
from conclave.core.seal.shares import Progress, parse_share
from conclave.core.state.namespace_view import fingerprint
from conclave.core.state.view import AREA_UNSEALED
from conclave.crypto.primitives import Random
from conclave.formats import hcl
from conclave.sdk.engine import Context, Later, Response, Works, operation
from conclave.sdk.errors import InvalidRequest
from conclave.storage.barrier import shamir
from conclave.storage.barrier.keyring import KEY_BYTES
from conclave.storage.barrier.seal import SealConfig
from conclave.storage.errors import InvalidSealConfig
from conclave.system.keys.namespace_shares import open_seal
lazy from conclave.core.seal.namespace_seals import SHARES_MAX, with_public_key, wrapped_seal

ABSENT: Final = "requested namespace does not exist"
IN_PROGRESS: Final = "in-progress"
TEXT_CHARACTERS_MAX: Final = 1024
"""The longest seal configuration, and the longest share."""

_FORM: Final = 'seal must have the form: seal "shamir" { shares = 5 threshold = 3 }'


class NamespaceShare(Struct):
    """One share of a namespace's unseal key."""

    key: Annotated[str, Meta(description="Required without `reset`. One share, in hex or base64.")] = ""
    reset: Annotated[bool, Meta(description="Discard the entered shares.")] = False


class DeleteSealed(Struct):
    """The extent of a deletion."""

    force: Annotated[bool, Meta(description="Also delete the namespaces below it.")] = False


@dataclass
class NamespaceSealOperations:
    """The seals of namespaces."""

    namespace_keys: NamespaceKeys
    # The web interface does not offer the paths that start like this (`Engine.unlisted`).
    unlisted = ("namespaces",)

    # This read changes nothing. `writes=True` sends it to the leader, because only the leader has the entered shares.
    @operation("namespaces/{name}/seal-status", read=True, writes=True, works=Works.IN_NAMESPACES)
    def namespace_seal_status(self, ctx: RequestContext, name: str) -> Response:
        """Show whether a child namespace is sealed, and the progress of its unsealing."""
        namespace, seal = _sealable(ctx, name)
        progress = self.namespace_keys.progress.get(namespace.id) or Progress()
        return _status(seal, progress, is_sealed=ctx.view.within(namespace).is_sealed)

    @operation("namespaces/{name}/seal", update=True, works=Works.IN_NAMESPACES)
    def seal_namespace(self, ctx: RequestContext, name: str) -> Response:
        """Seal a child namespace: all nodes discard its key."""
        namespace, _ = _sealable(ctx, name)
        if ctx.view.root.area(AREA_UNSEALED).delete(namespace.id):
            emit_namespace(ctx.view, "namespace/seal", namespace)
        return Response()

    @operation("namespaces/{name}/unseal", update=NamespaceShare, works=Works.IN_NAMESPACES)
    def unseal_namespace(self, ctx: RequestContext, name: str, body: NamespaceShare) -> Response | Later:
        """Enter one share of a child namespace's unseal key; the last one unseals it on all nodes."""
        namespace, seal = _sealable(ctx, name)
        entered = self.namespace_keys.progress
        # After a full rotation of the cluster's keys, the namespace is due for a new key, too (`system/keys/namespaces.py`).
        # That needs the seal's public key. A seal from an older release lacks it, and gets it only from the shares. If that
        # release has also unsealed the namespace, shares are therefore accepted although the namespace is not sealed.
        awaits_public_key = not seal.public_key and seal.term < ctx.view.barrier.keyring.full_term
        if body.reset:
            entered.pop(namespace.id, None)
        elif not 0 < len(body.key) <= TEXT_CHARACTERS_MAX:
            raise InvalidRequest("'key' must be a key share, or 'reset' must be true")
        elif awaits_public_key or ctx.view.within(namespace).is_sealed:
            progress = entered.setdefault(namespace.id, Progress())
            unseal_key = progress.add(parse_share(body.key), threshold=seal.threshold)
            if unseal_key is not None:  # This share has reached the threshold.
                del entered[namespace.id]
                return self._open_namespace(ctx, namespace, seal, unseal_key, open_seal(seal, unseal_key))
        return self.namespace_seal_status(ctx, name)

    async def _open_namespace(
        self, ctx: RequestContext, namespace: Namespace, seal: NamespaceSeal, unseal_key: bytes, key: bytes
    ) -> Response:
        def mark_unsealed(step: Context) -> Response:
            inner = core_context(step)
            current, stored = _sealable(inner, namespace.name)
            if stored.wrapped_key != seal.wrapped_key:  # The seal was replaced since the shares opened it.
                raise InvalidRequest(ABSENT)
            if not stored.public_key:
                inner.view.namespaces.put(structs.replace(current, seal=with_public_key(stored, unseal_key, key)))
            inner.view.root.area(AREA_UNSEALED).put(namespace.id, fingerprint(key))
            emit_namespace(inner.view, "namespace/unseal", namespace)
            return Response()

        # The record comes first: `share` expects it to be committed. It then keeps the key, and sends it to the other nodes.
        await ctx.atomically(mark_unsealed)
        await self.namespace_keys.share(namespace.id, key)
        return _status(seal, Progress(), is_sealed=False)

    @operation("namespaces/{name}/delete-sealed", delete=DeleteSealed, sudo=True, works=Works.IN_NAMESPACES)
    def delete_sealed_namespace(self, ctx: RequestContext, name: str, body: DeleteSealed) -> Response:
        """Delete a sealed child namespace without its key; its accounts in external systems remain."""
        namespace = child_named(ctx, name)
        if namespace is None:
            return Response(warnings=[ABSENT])
        view = ctx.view.within(namespace)
        if not view.is_sealed:
            raise InvalidRequest("namespace is not sealed")
        # An abandoned namespace is one that is already being deleted without its key.
        if view.namespaces.has_children(namespace) and not (body.force or namespace.is_abandoned):
            raise InvalidRequest("unable to delete namespace containing child namespaces without force")
        namespace_lifecycle.abandon(view)
        self.namespace_keys.progress.pop(namespace.id, None)
        return Response({"status": IN_PROGRESS})


def child_named(ctx: RequestContext, path: str) -> Namespace | None:
    """Return the child namespace in a request's path; None if it does not exist.

    Raises:
        InvalidRequest: the path does not have exactly one segment.
    """
    name = path.strip("/")
    if not name or "/" in name:
        raise InvalidRequest("namespace name cannot contain /" if name else "namespace name must be specified")
    return ctx.view.namespaces.child(ctx.view.namespace, name)


def new_seal(text: str, random: Random, term: int) -> tuple[NamespaceSeal, bytes, list[str]]:
    """Return the seal for a configuration in HCL or JSON, the namespace's key, and the shares in hex.

    `term` is the current key term of the cluster's barrier.

    Raises:
        InvalidRequest: the configuration is invalid.
    """
    try:
        total, threshold = _shares_and_threshold(text)
        SealConfig(total, threshold).validate()
    except (hcl.HclError, InvalidSealConfig) as error:
        raise InvalidRequest(f"{error}; {_FORM}") from None
    if total > SHARES_MAX:
        raise InvalidRequest(f"a namespace has at most {SHARES_MAX} key shares")
    unseal_key = random(KEY_BYTES)
    key = random(KEY_BYTES)
    shares = shamir.split(unseal_key, total=total, threshold=threshold, random=random)
    seal = structs.replace(wrapped_seal(total, threshold, unseal_key, key), term=term)
    return seal, key, [share.hex() for share in shares]


def _shares_and_threshold(text: str) -> tuple[int, int]:
    blocks = hcl.parse(text).body.blocks("seal") if len(text) <= TEXT_CHARACTERS_MAX else []
    if [block.labels for block in blocks] != [("shamir",)]:
        raise InvalidRequest(_FORM)
    given = {item.key: str(item.value) for item in blocks[0].value.items}
    if given.keys() != {"shares", "threshold"} or not all(number.isdecimal() for number in given.values()):
        raise InvalidRequest(_FORM)
    return int(given["shares"]), int(given["threshold"])


def _sealable(ctx: RequestContext, name: str) -> tuple[Namespace, NamespaceSeal]:
    namespace = child_named(ctx, name)
    if namespace is None or namespace.is_abandoned:
        raise InvalidRequest(ABSENT)
    if namespace.seal is None:
        raise InvalidRequest("namespace is not sealable")
    return namespace, namespace.seal


def _status(seal: NamespaceSeal, progress: Progress, *, is_sealed: bool) -> Response:
    return Response(
        {
            "initialized": True,
            "n": seal.shares,
            "nonce": progress.nonce,
            "progress": progress.count,
            "sealed": is_sealed,
            "t": seal.threshold,
            "type": "shamir",
        }
    )
