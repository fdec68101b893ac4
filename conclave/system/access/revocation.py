"""Blocks a person, and ends their secret ids, tokens, leases and requests for approval.

A *person* is a user or an application, with its logins and its entity (`people.py`). The *client* is whoever asks for the
revocation. `blocking` and `endings` plan the changes as `Action`s, and `perform` and `send` make them. `leaving.py` calls
these in order.

The entity is disabled first, so that it gets nothing new meanwhile. No progress is stored: after a failover, a repeat finds
what is left. For each action, the client needs the right to the ordinary request with the same effect, such as
`auth/token/revoke-accessor`. A *guard* is a rule that denies such a request, restricts it, or demands an approval for it.

Revoking a token also revokes its children and their leases. So each token is revoked through its *login token*: the highest
of the person's tokens among itself and its ancestors.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec import Struct, structs

from conclave.core.background.job_runner import JobRunner
from conclave.core.context.equivalents import is_guarded, permits
from conclave.core.context.request_context import RequestContext
from conclave.core.identity.entities import Identities
from conclave.core.leases.revocation import revoke_lease, revoke_token
from conclave.core.leases.secret_leases import job_of
from conclave.core.leases.store import LeaseRecord, leases_of
from conclave.core.local_node import LocalNode
from conclave.core.request.approvals import history
from conclave.core.request.approvals.records import Ending, accessors, find_request
from conclave.core.request.inner import writes as inner_writes
from conclave.core.request.inner.writes import Planned, Write
from conclave.core.routing.namespaces import namespace_id_in
from conclave.core.state.view import AREA_TOKENS, StateView
from conclave.core.tokens.store import TokenRecord, Tokens
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import Operation
from conclave.sdk.errors import NotFound, PermissionDenied
from conclave.system.access.logins import Login
from conclave.system.access.people import Person, create_entity, entity_id_of, lease_ids_held, leases_held, tokens_of
from conclave.system.access.reader import PIECE, Reader

CHANGED_AT_ONCE: Final = 16
LEASES_SECONDS_MAX: Final = 5
"""How long the response waits for external systems. Their revocations go on afterwards."""


class Action(Struct):
    """One change: either `change`, a function that gets the context of a step, or `write`, an inner write."""

    kind: str
    name: str
    detail: str
    is_permitted: Callable[[RequestContext], bool]
    change: Callable[[RequestContext], None] | None = None
    lease: LeaseRecord | None = None  # for the kind "lease"
    login_token: str = ""  # for the kind "token": the name of its login token
    status: str = "planned"  # later "done" or "refused"; "failed" if an external system has not revoked a lease in time
    write: Planned | None = None

    def shown(self) -> dict[str, str]:
        """Return its row in the response."""
        return {"kind": self.kind, "name": self.name, "detail": self.detail, "status": self.status}


def blocking(person: Person) -> list[Action]:
    """Return the action that blocks all of a person's logins, unless they are blocked."""
    if person.entity and person.entity.is_disabled:
        return []
    names = ", ".join(each.spelling for each in person.logins) or person.name
    detail = "disable the entity" if person.entity else "create a disabled entity"
    if any(each.mount.type == "approle" for each in person.logins):
        detail += "; a new role id lifts the block"
    return [Action("login", names, detail, is_permitted=partial(_may_block, person), change=partial(_block, person))]


async def endings(reader: Reader, person: Person) -> AsyncIterator[Action]:
    """Yield the actions that end what a person holds. Tokens come last, because a repeat finds the leases by them."""
    for login in person.logins:
        if login.mount.type == "approle" and login.is_usable:
            async for action in _secret_ids(reader, login):
                yield action
    async for action in _approvals(reader, person):
        yield action
    async for action in _leases_and_tokens(reader, person):
        yield action


async def _approvals(reader: Reader, person: Person) -> AsyncIterator[Action]:
    if not _may_list_approvals(reader.ctx):
        reader.note("Your token may not list all requests for approval. Those of a blocked person cannot run.")
        return
    ids = person.entity_ids
    async for accessor in cooperatively(accessors(reader.view), PIECE):
        held = find_request(reader.view, accessor)
        if held and held.approval.requester.entity_id in ids and held.approval.denial is None:
            detail = f"withdraw: {held.approval.operation} {held.token.path}"
            yield Action("approval", accessor, detail, _may_withdraw, change=partial(_withdraw, accessor))


async def _leases_and_tokens(reader: Reader, person: Person) -> AsyncIterator[Action]:
    """Yield the actions for the leases, and then those for the tokens.

    Each lease and token ends with its login token. So the right to revoke that login token decides for all of them.
    """
    view = reader.view
    ids = person.entity_ids
    held: dict[str, TokenRecord] = {}  # the person's tokens, by name
    login_tokens: dict[str, TokenRecord] = {}  # the login token of each, by the same name
    async for token in tokens_of(reader, person):
        if its_login_token := login_token(view, token, ids):
            held[token.name] = token
            login_tokens[token.name] = its_login_token
    tokens = list(held.values())
    leases = lease_ids_held(view, tokens)
    # A guard on one lease protects its whole login token, because revoking that would revoke the lease.
    guarded = {
        login_tokens[token.name].name async for token, lease_id in leases if _is_lease_guarded(reader.ctx, lease_id)
    }
    if guarded:
        reader.note("Your policies deny sys/leases/revoke for some of their leases, or demand an approval for it.")
    async for lease in leases_held(reader, tokens):
        may_revoke = partial(_may_revoke, login_tokens[lease.token], guarded)
        yield Action("lease", lease.id, "revoke", may_revoke, change=partial(_end, lease.id), lease=lease)
    async for token in cooperatively(tokens, PIECE):
        its_login_token = login_tokens[token.name]
        detail = f"revoke: from {view.above(token.namespace_id).namespace.path}{token.path}"
        may_revoke = partial(_may_revoke, its_login_token, guarded)
        yield Action(
            "token",
            token.accessor,
            detail,
            may_revoke,
            change=partial(_revoke, its_login_token),
            login_token=its_login_token.name,
        )


def login_token(view: StateView, token: TokenRecord | None, entity_ids: set[str]) -> TokenRecord | None:
    """Return the highest token of these entities with which a token ends; it may be that token itself."""
    return next((each for each in reversed(list(_lineage(view, token))) if each.entity_id in entity_ids), None)


def _lineage(view: StateView, token: TokenRecord | None) -> Iterator[TokenRecord]:
    """Yield a token and its ancestors. One that was revoked without its children (`is_released`) ends the chain."""
    while token and not token.is_released:
        yield token
        storage = view.above(namespace_id_in(token.parent)).area(AREA_TOKENS)
        token = storage.recall(token.parent, TokenRecord) if token.parent else None


def perform(actions: Sequence[Action], ctx: RequestContext) -> None:
    """Make the permitted changes in one step. All are judged first, because one of them may end the client's rights."""
    for action in actions:
        action.status = "done" if action.is_permitted(ctx) else "refused"
    for action in actions:
        if action.status == "done" and action.change is not None:
            action.change(ctx)


async def send(node: LocalNode, ctx: RequestContext, actions: Sequence[Action]) -> None:
    """Make inner writes together, so that they share a disk sync. Each gets its audit records, even if another fails."""
    outcomes = await asyncio.gather(*(_send(node, ctx, each) for each in actions), return_exceptions=True)
    for outcome in outcomes:
        if outcome is not None:
            raise outcome


async def _send(node: LocalNode, ctx: RequestContext, action: Action) -> None:
    assert action.write is not None, "the caller has checked that"
    try:
        with suppress(NotFound):  # It is already gone.
            await inner_writes.write(node, ctx, action.write)
    except PermissionDenied:
        action.status = "refused"
    else:
        action.status = "done"


async def await_leases(jobs: JobRunner, actions: list[Action]) -> None:
    """Wait for the external systems, and mark the leases whose secrets they have not revoked in time."""
    waiting = [(each, each.lease) for each in actions if each.lease and each.status == "done"]
    for action, _ in waiting:  # A lease that the loop below does not finish in time keeps this status.
        action.status = "failed"
    with suppress(TimeoutError):
        async with asyncio.timeout(LEASES_SECONDS_MAX):
            for action, lease in waiting:
                failure = await jobs.finish(job_of(lease))
                action.status = "failed" if failure else "done"


def _may_block(person: Person, ctx: RequestContext) -> bool:
    if entity_id := entity_id_of(person, ctx):
        exists = Identities.of(ctx.view).entity(entity_id) is not None
        return exists and permits(ctx, f"identity/entity/id/{entity_id}", Operation.UPDATE, {"disabled": True})
    # The person has no entity yet, so `_block` creates one, with an alias for the first login.
    login = person.logins[0]
    if login.mount.type == "approle" and not permits(ctx, f"{login.path}/role-id", Operation.READ):
        return False  # The new alias would show the role id.
    alias = {"name": login.alias_name, "mount_accessor": login.mount.accessor}
    may_create = permits(ctx, "identity/entity", Operation.UPDATE, {"disabled": True})
    return may_create and permits(ctx, "identity/entity-alias", Operation.UPDATE, alias)


def _block(person: Person, ctx: RequestContext) -> None:
    identities = Identities.of(ctx.view)
    entity = identities.entity(entity_id_of(person, ctx)) or create_entity(ctx, person.logins[0])
    identities.save_entity(structs.replace(entity, is_disabled=True))


async def _secret_ids(reader: Reader, role: Login) -> AsyncIterator[Action]:
    """Yield the actions that destroy the secret ids of an AppRole role.

    The block is not enough: a new role id gets an enabled entity, with which the old secret ids would log in again.
    """
    if not reader.may("secret ids", f"{role.path}/secret-id/", Operation.LIST):
        # One action that is always refused shows the client that the secret ids remain.
        yield Action("secret-id", "all", f"destroy: of {role.spelling}", is_permitted=lambda _: False)
        return
    listed = await reader.call(role.mount, f"role/{role.name}/secret-id/", Operation.LIST)
    async for accessor in cooperatively(listed.get("keys", ()), PIECE):
        destruction = partial(_destruction, role, accessor)
        may_destroy = partial(_may_send, destruction)
        yield Action("secret-id", accessor, f"destroy: of {role.spelling}", may_destroy, write=destruction)


def _destruction(role: Login, accessor: str, ctx: RequestContext) -> Write:
    mount = ctx.view.router.auth_mounts.get(role.mount.accessor)  # It may have moved, and left its path to another.
    if mount is None:
        raise NotFound(f"{role.mount.path} was removed meanwhile")
    return Write(f"{mount.path}role/{role.name}/secret-id-accessor/destroy", {"secret_id_accessor": accessor})


def _may_send(planned: Planned, ctx: RequestContext) -> bool:
    return inner_writes.is_permitted(ctx, planned(ctx))


def _may_list_approvals(ctx: RequestContext) -> bool:
    return permits(ctx, "sys/control-group/requests/", Operation.LIST, sudo=True)


def _may_withdraw(ctx: RequestContext) -> bool:
    return _may_list_approvals(ctx) and not is_guarded(ctx, "sys/control-group/withdraw", Operation.UPDATE)


def _withdraw(accessor: str, ctx: RequestContext) -> None:
    if held := find_request(ctx.view, accessor):
        history.note(held, Ending.WITHDRAWN)
        held.remove()
        held.emit("control-group/withdraw")


def _is_lease_guarded(ctx: RequestContext, lease_id: str) -> bool:
    """Tell whether the client's policies forbid it to revoke a lease.

    The client needs no right to the lease itself, because the lease ends with its token. But a guard at any route that
    revokes the lease must hold, unless the client may use one of the two routes at `sys/leases/revoke` anyway.
    """
    view = ctx.view.view_of_id(lease_id)
    # A lease that is gone needs no protection. In a sealed namespace, it cannot be looked up, so it counts as present.
    if view is None or not (view.is_sealed or leases_of(view).lookup(lease_id)):
        return False
    # The lease may be in a namespace below the client's. Its routes then start with this path.
    below = view.namespace.path.removeprefix(ctx.view.namespace.path)

    def checks_at(route: str) -> list[partial[bool]]:
        """The lease's id can be in the body, or in the path."""
        return [
            partial(permits, ctx, below + route, Operation.UPDATE, {"lease_id": lease_id}),
            partial(permits, ctx, f"{below}{route}/{lease_id}", Operation.UPDATE),
        ]

    routes = checks_at("sys/leases/revoke")
    older_routes = checks_at("sys/revoke")
    # With `is_granted`, a request needs no rule, so only a guard withholds it.
    has_guard = not all(may(is_granted=True) for may in routes + older_routes)
    if not has_guard:
        return False
    # A sealed namespace shows no routes, so `permits` cannot weigh a right at one against a guard at another.
    return view.is_sealed or not any(may() for may in routes)


def _may_revoke(token: TokenRecord, guarded: set[str], ctx: RequestContext) -> bool:
    """`guarded` has the names of the tokens that would take a guarded lease with them."""
    fields = {"accessor": token.accessor}
    return token.name not in guarded and permits(ctx, "auth/token/revoke-accessor", Operation.UPDATE, fields)


def _revoke(token: TokenRecord, ctx: RequestContext) -> None:
    if record := Tokens(ctx.view).find_to_revoke(token.accessor):
        revoke_token(ctx.view, record)


def _end(lease_id: str, ctx: RequestContext) -> None:
    view = ctx.view.view_of_id(lease_id)
    if view and (lease := leases_of(view).lookup(lease_id)):
        revoke_lease(view, lease)
