"""Reads policies, entities, groups, tokens and roles for the routes that tell who has which access.

These routes combine many records, and must reveal none that the client could not read with a direct request. So a `Reader`
checks the client's permission for each record, and treats a *hidden* one, which the client may not read, as missing. A hidden
record influences no answer. Instead, the reader collects sentences that say what was left out, and the response carries them.

A *grant* gives somebody a level of access to one object (`core/grants/`). It is loaded by name, like a policy.
"""

from collections.abc import AsyncIterator, Iterable
from typing import Any, Final, override

from conclave.core.context.equivalents import permits
from conclave.core.context.request_context import RequestContext
from conclave.core.grants.held import load_named
from conclave.core.grants.store import Grants
from conclave.core.identity.entities import Entity, Identities
from conclave.core.identity.groups import GroupHead
from conclave.core.policy.rules import Policy
from conclave.core.policy.store import PolicyStore
from conclave.core.request.inner_reads import InnerRead
from conclave.core.request.namespace_routing import check_open
from conclave.core.routing.mounts import IDENTITY_PATH, Mount
from conclave.core.seal.batch_keys import read_bounds
from conclave.core.state.view import AREA_IDENTITY, AREA_TOKENS, StateView
from conclave.core.tokens.store import ACCESSOR_DIRECTORIES, TokenRecord, Tokens, listed_accessor
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import Operation
from conclave.sdk.errors import NotFound, RequestError, UnsupportedOperation
from conclave.sdk.listing import all_paths, names_in
from conclave.sdk.names import ROOT

PIECE: Final = 64
"""Records examined before yielding to the event loop."""
NOT_LOADED: Final = "This node cannot load an auth method, so its users and roles are left out."
BATCH_TOKENS: Final = "Batch tokens have no record, so they are not listed. They keep their policies until they expire."


class Reader:
    """One namespace, during one request. Get it from `open`."""

    def __init__(self, ctx: RequestContext, notes: dict[str, bool]) -> None:
        self.ctx = ctx
        self.view = ctx.view
        self.identities = Identities.of(ctx.view)
        self.grants = Grants(ctx.view)
        # `Logins.so_far` keeps this namespace's `Logins` here. Its module imports this one, so the type is not named.
        self.logins: object = None
        self._notes = notes  # each sentence, and whether it is a caveat
        self._policies: dict[str, Policy | None] = {}
        self._reached: dict[str, list[GroupHead]] = {}  # by a group's id: that group and its ancestors, unless hidden
        self._is_readable: dict[str, bool] = {}  # by the ids of groups

    @classmethod
    async def open(cls, ctx: RequestContext) -> Reader:
        """Return the reader of a request's namespace."""
        return await cls(ctx, notes={}).at(ctx.view)  # `at` loads the engines that the reader needs.

    async def at(self, view: StateView) -> Reader:
        """Return the reader of another namespace. Both share `incomplete`."""
        mounts = [view.router.locate(IDENTITY_PATH).mount, *view.router.auth_mounts.values()]
        await view.load_engines(filter(None, mounts))  # `permits` needs their routes.
        return type(self)(context_in(self.ctx, view), self._notes)

    async def upwards(self) -> AsyncIterator[Reader]:
        """Yield itself and the namespaces above, whose policies reach into this one."""
        assert self.ctx.token_record is not None, "a reader needs a token"
        yield self
        for view in map(self.view.above, reversed(self.view.namespace.ancestors)):
            if view.namespace.is_within(self.ctx.token_record.namespace_id):
                yield await self.at(view)
            else:
                self.caveat("Namespaces above that of your token can grant access, too. They are left out.")

    async def downwards(self) -> AsyncIterator[Reader]:
        """Yield itself and the namespaces below, where its tokens can create tokens and leases."""
        yield self
        async for namespace in cooperatively(self.view.namespaces.descendants(self.view.namespace), PIECE):
            view = self.view.within(namespace)
            try:
                check_open(view)
            except RequestError:
                self.note("Sealed and locked namespaces are left out.")
            else:
                yield await self.at(view)

    @property
    def incomplete(self) -> list[str]:
        """What the answer lacks so far, in sentences."""
        return sorted(self._notes)

    @property
    def remarks(self) -> dict[str, list[str]]:
        """The fields `incomplete` and `caveats` of a response. The first includes the second."""
        return {"incomplete": self.incomplete, "caveats": [each for each in self.incomplete if self._notes[each]]}

    def note(self, sentence: str) -> None:
        """Add a gap that the client can close, such as a missing permission. Clients show it as a warning."""
        self._notes[sentence] = False

    def caveat(self, sentence: str) -> None:
        """Add a limit that every such answer has, whatever the client does. Clients show it quietly."""
        self._notes[sentence] = True

    def permits(self, path: str, operation: Operation, fields: dict[str, str] | None = None) -> bool:
        """Tell whether the client may send a request."""
        return permits(self.ctx, path, operation, fields)

    def may(self, kind: str, path: str, operation: Operation = Operation.READ, **fields: str) -> bool:
        """Tell whether the client may send a request. If not, note that records of this kind ("groups") are left out."""
        is_permitted = self.permits(path, operation, fields)
        if not is_permitted:
            self.note(f"This leaves out {kind} that your token may not list or read.")
        return is_permitted

    def policy(self, name: str) -> Policy | None:
        """Return a policy or a grant; None if it is missing or hidden."""
        if name not in self._policies:
            is_shown = name == ROOT or self.may("policies", f"sys/policies/acl/{name}")
            self._policies[name] = load_named(self.view, name) if is_shown else None
        return self._policies[name]

    async def policies(self) -> AsyncIterator[Policy]:
        """Yield the policies, without `root`."""
        if self.may("policies", "sys/policies/acl/", Operation.LIST):
            async for name in cooperatively(PolicyStore.of(self.view).names(), PIECE):
                if name == ROOT:
                    continue
                if policy := self.policy(name):
                    yield policy

    def entity(self, entity_id: str) -> Entity | None:
        """Return an entity, or the one that it was merged into; None if it is missing or hidden."""
        entity = self.identities.resolve_entity(entity_id)
        return entity if entity and self.may("entities", f"identity/entity/id/{entity.id}") else None

    def ids(self, kind: str, plural: str) -> AsyncIterator[str]:
        """Iterate over all ids of one `kind`, "entity" or "group"; none if the client may not list them.

        `plural` names that kind in the note about this gap.
        """
        may_list = self.may(plural, f"identity/{kind}/id/", Operation.LIST)
        return cooperatively(all_paths(self.view.area(AREA_IDENTITY), kind) if may_list else (), PIECE)

    async def groups(self, group_ids: Iterable[str]) -> list[GroupHead]:
        """Return these groups and all their ancestors."""
        found: dict[str, GroupHead] = {}
        async for group_id in cooperatively(group_ids, PIECE):
            if group_id not in self._reached:
                reached = cooperatively(self.identities.groups.reached_from([group_id]), PIECE)
                self._reached[group_id] = [each async for each in reached if self._may_read(each)]
            found.update((each.id, each) for each in self._reached[group_id])
        return list(found.values())

    def _may_read(self, group: GroupHead) -> bool:
        if group.id not in self._is_readable:
            self._is_readable[group.id] = self.may("groups", f"identity/group/id/{group.id}")
        return self._is_readable[group.id]

    async def tokens(self) -> AsyncIterator[TokenRecord]:
        """Yield the valid service tokens, also those of disabled entities."""
        if not self.may("tokens", "auth/token/accessors/", Operation.LIST):
            return
        batch_token_bounds_ns = read_bounds(self.view).until_ns.values()
        may_have_batch_tokens = any(until_ns > self.view.now_ns for until_ns in batch_token_bounds_ns)
        if may_have_batch_tokens:
            self.caveat(BATCH_TOKENS)
        storage = self.view.area(AREA_TOKENS)
        tokens = Tokens(self.view)
        for directory in ACCESSOR_DIRECTORIES:
            async for name in names_in(storage, directory):
                token = tokens.lookup_accessor(listed_accessor(storage, name))
                if token and self.may(
                    "tokens", "auth/token/lookup-accessor", Operation.UPDATE, accessor=token.accessor
                ):
                    yield token

    async def call(self, mount: Mount, path: str, requested: Operation, *, is_shown: bool = True) -> dict[str, Any]:
        """Return the data of a read or a listing of an auth method; empty if it is missing or hidden.

        Pass `is_shown=False` for data that the caller only uses internally, and never puts into the response. The client then
        needs no permission for it.
        """
        if self.view.engine_of(mount) is None:
            self.note(NOT_LOADED)
            return {}
        read = self.inner_read(mount, path.removesuffix("/"), requested)
        if read.route(requested) is None:
            return {}
        if is_shown and not self.may("users and roles", mount.path + path, requested):
            return {}
        try:
            data = (await read.response()).data
        except NotFound, UnsupportedOperation:
            return {}
        return data if isinstance(data, dict) else {}

    def inner_read(self, mount: Mount, path: str, requested: Operation) -> InnerRead:
        """Return a read or a listing whose handler sees the client's token. It checks no permission."""
        return InnerRead(self.view, self.ctx.runtime, mount, path, requested, client=self.ctx)


class Unrestricted(Reader):
    """Sees all records. It is only for a client that can write a policy and assign it, and so could see them anyway."""

    @override
    def permits(self, path: str, operation: Operation, fields: dict[str, str] | None = None) -> bool:
        return True


def context_in(ctx: RequestContext, view: StateView) -> RequestContext:
    """Return the context of a request in another namespace."""
    return RequestContext(ctx.plan, ctx.request, view, ctx.token_record, ctx.runtime)
