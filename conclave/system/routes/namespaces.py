"""sys/namespaces: create, list, change, lock and delete the namespaces below that of the request.

A *lock* makes a namespace and those below it reject requests, until it is unlocked. A *seal* gives a namespace its own key,
with its own key shares (`system/keys/routes/namespace_seals.py`).

Source: OpenBao's API page "sys/namespaces"; messages and JSON recorded from a real server.
"""

import hmac
from collections.abc import Coroutine, Mapping
from operator import attrgetter
from typing import Annotated, Any, Final

from msgspec import Meta, Struct, structs

from conclave.core.background import namespace_lifecycle
from conclave.core.context.caller import has_sudo
from conclave.core.context.request_context import RequestContext, core_context
from conclave.core.events.emitting import emit_namespace
from conclave.core.request.namespace_routing import NOT_FOUND
from conclave.core.routing.namespaces import PIECE_NAMES, Namespace, lock_of
from conclave.core.state.namespace_view import NAMESPACE_SEALED
from conclave.crypto.primitives import new_base62
from conclave.formats.text import clean_value
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import Later, Response, Step, Works, operation
from conclave.sdk.errors import InvalidRequest, NotFound, Sealed
from conclave.sdk.fields.marks import HIDDEN, in_path, normalized
from conclave.sdk.listing import Page, list_details
from conclave.system.keys.routes.namespace_seals import ABSENT, IN_PROGRESS, child_named, new_seal
from conclave.system.lifecycle.unseal.pgp_keys import encrypt_shares

METADATA_ENTRIES_MAX: Final = 64
METADATA_NAME_CHARACTERS_MAX: Final = 128
METADATA_VALUE_CHARACTERS_MAX: Final = 512
UNLOCK_KEY_CHARACTERS: Final = 24
SEAL_AT_CREATION: Final = "a seal can only be set when a namespace is created"


class NamespaceWrite(Struct):
    """A namespace to create, or its new metadata."""

    custom_metadata: Annotated[dict[str, Any] | None, Meta(description="Your own keys, with strings as values.")] = None
    seal: Annotated[
        str, Meta(description='Gives a new namespace its own key: `seal "shamir" { shares = 5 threshold = 3 }`.')
    ] = ""
    pgp_keys: Annotated[list[str] | None, Meta(description="A PGP public key for each share of the seal.")] = None


class NamespacePatch(Struct):
    """Changes of a namespace's metadata."""

    custom_metadata: Annotated[
        dict[str, Any] | None,
        Meta(description="Entries to set. A null entry is removed; null instead of the object removes all."),
    ] = None
    seal: Annotated[str, Meta(description="Must be empty: only a new namespace can get a seal."), HIDDEN] = ""
    pgp_keys: Annotated[list[str] | None, Meta(description="Must be empty, like `seal`."), HIDDEN] = None


class Lock(Struct):
    path: Annotated[
        str,
        Meta(description="A namespace below the request's; the request's own by default."),
        in_path("path"),
        normalized(lambda path: path.strip("/")),
    ] = ""


class Unlock(Lock):
    """The namespace to unlock, and its key."""

    unlock_key: Annotated[
        str, Meta(description="The key that `lock` returned; required, except with `sudo` from a namespace above.")
    ] = ""


class NamespaceOperations:
    """The namespaces' part of `sys/`."""

    # The web interface generates no pages for the routes that start like these.
    unlisted = ("internal/", "namespaces")

    @operation("namespaces", list=Page, works=Works.IN_NAMESPACES)
    def list_namespaces(self, ctx: RequestContext, body: Page) -> Later:
        """List the child namespaces."""
        return _listed(ctx, body)

    @operation("namespaces", scan=Page, works=Works.IN_NAMESPACES)
    def scan_namespaces(self, ctx: RequestContext, body: Page) -> Later:
        """List the namespaces at all levels below, oldest first."""
        return _scanned(ctx, body)

    # With `is_granted`, a token needs no rule for this route.
    @operation("internal/ui/namespaces", read=True, is_granted=True, works=Works.IN_NAMESPACES)
    def visible_namespaces(self, ctx: RequestContext) -> Later:
        """List the child namespaces in which the client's token has any permission."""
        return _visible(ctx)

    @operation("namespaces/{path...}", read=True, works=Works.IN_NAMESPACES)
    def read_namespace(self, ctx: RequestContext, path: str) -> Response:
        """Describe a child namespace."""
        namespace = child_named(ctx, path)
        if namespace is None:
            raise NotFound
        return Response(namespace.describe())

    @operation("namespaces/{path...}", update=NamespaceWrite, works=Works.IN_NAMESPACES)
    def write_namespace(
        self, ctx: RequestContext, path: str, body: NamespaceWrite
    ) -> Response | Coroutine[Any, Any, Step]:
        """Create a child namespace, or replace its metadata."""
        if body.pgp_keys and not body.seal:
            raise InvalidRequest("pgp_keys needs a seal")
        namespace = child_named(ctx, path)
        metadata = _checked(body.custom_metadata or {})
        if namespace is not None and body.seal:
            raise InvalidRequest(SEAL_AT_CREATION)
        if namespace is not None:
            return _with_metadata(ctx, namespace, metadata)
        if not body.seal:
            return Response(namespace_lifecycle.create(ctx.view, path.strip("/"), metadata).describe())
        seal, key, shares = new_seal(body.seal, ctx.random, ctx.view.barrier.keyring.active)

        def create(step: RequestContext, shown: list[str]) -> Response:
            # With PGP keys, this is a later step, so another request may have created the namespace meanwhile.
            if child_named(step, path) is not None:
                raise InvalidRequest(SEAL_AT_CREATION)
            created = namespace_lifecycle.create(step.view, path.strip("/"), metadata, seal, key)
            step.keep_response_out_of_log()  # It has the key shares.
            return Response(created.describe() | {"key_shares": shown, "key_threshold": seal.threshold})

        async def create_with_pgp(keys: list[str]) -> Step:
            encrypted = await encrypt_shares("pgp_keys", keys, [bytes.fromhex(share) for share in shares])
            return lambda step: create(core_context(step), [each.message.hex() for each in encrypted])

        return create_with_pgp(body.pgp_keys) if body.pgp_keys else create(ctx, shares)

    @operation("namespaces/{path...}", patch=NamespacePatch, works=Works.IN_NAMESPACES)
    def patch_namespace(self, ctx: RequestContext, path: str, body: NamespacePatch) -> Response:
        """Change entries of a child namespace's metadata."""
        namespace = child_named(ctx, path)
        if namespace is None:
            raise InvalidRequest(NOT_FOUND)
        if body.seal or body.pgp_keys:
            raise InvalidRequest("seal and pgp_keys can only be given when a namespace is created")
        # In `body`, an explicit null looks like an omitted field.
        is_cleared = ctx.request.parameters().get("custom_metadata", {}) is None
        merged = {} if is_cleared else namespace.metadata | (body.custom_metadata or {})
        without_removed = {name: text for name, text in merged.items() if text is not None}
        return _with_metadata(ctx, namespace, _checked(without_removed))

    @operation("namespaces/{path...}", delete=True, works=Works.IN_NAMESPACES)
    def delete_namespace(self, ctx: RequestContext, path: str) -> Response:
        """Delete a child namespace: its tokens are revoked at once, its accounts and data are deleted in the background."""
        namespace = child_named(ctx, path)
        if namespace is None:
            return Response(warnings=[ABSENT])
        view = ctx.view.within(namespace)
        if view.is_sealed and not namespace.is_abandoned:  # An abandoned one is being deleted without its key.
            raise Sealed(NAMESPACE_SEALED)
        if not namespace.is_deleting:
            if view.namespaces.has_children(namespace):
                raise InvalidRequest("unable to delete namespace containing child namespaces")
            namespace_lifecycle.begin_deletion(view)
        ctx.advise_if_revocations_wait()
        return Response({"status": IN_PROGRESS})


class NamespaceLockOperations:
    """The locks of namespaces."""

    # The web interface generates no pages for these routes.
    unlisted = ("namespaces",)

    @operation("namespaces/api-lock/lock", update=Lock, works=Works.IN_NAMESPACES)
    @operation("namespaces/api-lock/lock/{path...}", update=Lock, works=Works.IN_NAMESPACES)
    def lock_namespace(self, ctx: RequestContext, body: Lock, path: str = "") -> Response:
        """Reject all requests to a namespace and those below it, and return the key that unlocks it."""
        namespace = _lockable(ctx, path or body.path)
        if namespace.lock:
            raise InvalidRequest(f'cannot lock namespace "{namespace.path}": is already locked')
        key = new_base62(ctx.random, UNLOCK_KEY_CHARACTERS)
        ctx.view.namespaces.put(structs.replace(namespace, lock=lock_of(key)))
        emit_namespace(ctx.view, "namespace/lock", namespace)
        return Response({"unlock_key": key})

    # A locked namespace serves only the first form, with which it unlocks itself. `_lockable` rejects a `path` in the body
    # that leads from there to a namespace below.
    @operation("namespaces/api-lock/unlock", update=Unlock, works=Works.IN_NAMESPACES | Works.IN_LOCKED_NAMESPACES)
    @operation("namespaces/api-lock/unlock/{path...}", update=Unlock, works=Works.IN_NAMESPACES)
    def unlock_namespace(self, ctx: RequestContext, body: Unlock, path: str = "") -> Response:
        """Unlock a namespace."""
        namespace = _lockable(ctx, path or body.path)
        key = clean_value(body.unlock_key)
        if not namespace.lock:
            raise InvalidRequest(f'namespace "{namespace.path}" is not locked')
        if key and not hmac.compare_digest(lock_of(key), namespace.lock):
            raise InvalidRequest("incorrect unlock key")
        # Without the key, the token must come from above. Otherwise, the administrators of a namespace could lift a lock that
        # is meant for them. A token works only in its namespace and below, so one of another namespace is from above.
        is_above = ctx.token_record is not None and ctx.token_record.namespace_id != namespace.id
        if not key and not (is_above and has_sudo(ctx)):
            raise InvalidRequest("unlock_key is required, except for a token with sudo from a namespace above")
        ctx.view.namespaces.put(structs.replace(namespace, lock=""))
        emit_namespace(ctx.view, "namespace/unlock", namespace)
        return Response(warnings=[] if key else ["Namespace unlocked using sudo capabilities"])


async def _listed(ctx: RequestContext, page: Page) -> Response:
    found = {}
    async for child in ctx.view.namespaces.sorted_children(ctx.view.namespace, page.after):
        found[f"{child.name}/"] = child.describe()
        if len(found) == page.limit:
            break
    return list_details(found, Page())  # The loop has already selected the page.


async def _scanned(ctx: RequestContext, page: Page) -> Response:
    here = ctx.view.namespace.path
    namespaces = ctx.view.namespaces.descendants(ctx.view.namespace)
    ordered = sorted(
        [each async for each in cooperatively(namespaces, PIECE_NAMES)], key=attrgetter("created_ns", "path")
    )
    found = {each.path.removeprefix(here): each.describe() async for each in cooperatively(ordered, PIECE_NAMES)}
    return list_details(found, page)


async def _visible(ctx: RequestContext) -> Response:
    acl = ctx.acl
    children = ctx.view.namespaces.children(ctx.view.namespace)
    assert acl is not None, "this operation is authenticated"
    names = [f"{each.name}/" async for each in cooperatively(children, PIECE_NAMES) if acl.reaches(f"{each.name}/")]
    return Response({"keys": sorted(names)} if names else {})


def _checked(metadata: Mapping[str, Any]) -> dict[str, str]:
    if len(metadata) > METADATA_ENTRIES_MAX:
        raise InvalidRequest(f"custom_metadata has at most {METADATA_ENTRIES_MAX} entries")
    for name, text in metadata.items():
        if not isinstance(text, str):
            raise InvalidRequest("custom_metadata values must be strings")
        if len(name) > METADATA_NAME_CHARACTERS_MAX or len(text) > METADATA_VALUE_CHARACTERS_MAX:
            raise InvalidRequest(
                f"names in custom_metadata have at most {METADATA_NAME_CHARACTERS_MAX} characters, "
                f"and values {METADATA_VALUE_CHARACTERS_MAX}"
            )
    return dict(metadata)


def _with_metadata(ctx: RequestContext, namespace: Namespace, metadata: dict[str, str]) -> Response:
    if namespace.is_deleting:
        raise InvalidRequest(f'namespace "{namespace.path}" is being deleted; try again when it is gone')
    changed = structs.replace(namespace, metadata=metadata)
    ctx.view.namespaces.put(changed)
    emit_namespace(ctx.view, "namespace/update", namespace)
    return Response(changed.describe())


def _lockable(ctx: RequestContext, path: str) -> Namespace:
    """Return the namespace to lock or unlock: the one at `path` below the request's, or else the request's own."""
    namespace, unknown = ctx.view.namespaces.descend(ctx.view.namespace, path.strip("/") + "/")
    if unknown.strip("/") or namespace.is_deleting:
        raise InvalidRequest(ABSENT)
    if not namespace.id:
        raise InvalidRequest("root namespace cannot be locked/unlocked")
    if ctx.view.namespace.lock and namespace.id != ctx.view.namespace.id:
        raise InvalidRequest(f'namespace "{ctx.view.namespace.path}" must be unlocked first')
    return namespace
