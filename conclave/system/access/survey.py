"""Who may make a request: the policies with a rule for its path, and the groups, entities, users and roles that hold them.

A survey examines only records that the client may both list and read. Others influence neither the results nor the
decisions, so it tells nothing that many single requests would not. It runs in steps, and within limits.
"""

import inspect
from collections.abc import AsyncIterator, Callable, Iterable
from functools import partial
from typing import Any, Final

import msgspec
from msgspec import Struct, structs

from conclave.core.context.equivalents import permits
from conclave.core.context.request_context import RequestContext
from conclave.core.identity.entities import Identities
from conclave.core.identity.groups import GroupHead
from conclave.core.identity.templates import ForbiddenValue, TemplateEntity, fill_all
from conclave.core.policy.acl import Acl
from conclave.core.policy.explain import Query, RuleView, explain, narrowed
from conclave.core.policy.rules import Policy
from conclave.core.policy.store import PolicyStore
from conclave.core.policy.targets import Target
from conclave.core.routing.mounts import IDENTITY_PATH, Mount
from conclave.core.state.view import AREA_IDENTITY
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import Operation, Response
from conclave.sdk.errors import NotFound, UnsupportedOperation
from conclave.sdk.listing import Page, all_paths
from conclave.sdk.names import DEFAULT, ROOT

EXAMINED_MAX: Final = 10_000
"""Limit of policies, of groups, of entities, and of users and roles together."""
SHOWN_MAX: Final = 200
"""Limit of policies, and of holders, in a response."""
RULES_SHOWN_MAX: Final = 10
PIECE: Final = 64
"""Records examined before yielding to the event loop."""
LOGIN_DIRECTORIES: Final = {"certs": "role", "groups": "directory group", "role": "role", "users": "user"}
"""Where auth methods list their records with policies, and the kind of these holders."""
_DECISIVE: Final = frozenset({"allow", "approval", "deny"})


class Effect(Struct, frozen=True):
    """What one policy decides by itself: "allow", "approval", "deny", "insufficient" or "templated"."""

    name: str
    effect: str
    rules: list[RuleView]


class Holder(Struct, frozen=True):
    """Somebody with a policy that allows or denies the request, and the decision of all their policies together."""

    kind: str
    name: str
    path: str  # of its record in the API
    allowed: bool
    deciding_rules: list[RuleView]
    needs_approval: bool


class Survey:
    """One survey, for the token and in the namespace of a request.

    Args:
        query: the request to decide, without policies.
        target_for: returns its target for some permissions, because their rules decide which other routes matter.
    """

    def __init__(self, ctx: RequestContext, query: Query, target_for: Callable[[Callable[[], Acl]], Target]) -> None:
        assert ctx.acl is not None, "a survey needs a token"
        self._ctx = ctx
        self._query = query
        self._target_for = target_for
        self._identities = Identities(ctx.view.area(AREA_IDENTITY), ctx.view.random, ctx.now_ns)
        self._policies: dict[str, Policy] = {}  # with only their rules for the path
        self._effects: dict[str, Effect] = {}
        self._holders: list[Holder] = []
        self._examined: dict[str, int] = {}
        self._may_read: dict[str, bool] = {}  # by the ids of groups
        self._is_truncated = False

    async def respond(self) -> Response:
        """Run the survey."""
        await self._find_policies()
        if self._effects:
            view = self._ctx.view
            mounts = sorted(view.router.auth_mounts.values(), key=lambda each: each.path)
            await view.load_engines(filter(None, [view.router.locate(IDENTITY_PATH).mount, *mounts]))  # for `permits`
            await self._find_groups()
            async for mount in cooperatively(mounts, 1):
                await self._find_logins(mount)
            await self._find_entities()  # last, because a large group can fill the response
        effects = sorted(self._effects.values(), key=lambda each: (each.effect, each.name))
        holders = sorted(self._holders, key=lambda each: (not each.allowed, each.kind, each.name, each.path))
        return Response(
            {
                "holders": msgspec.to_builtins(holders),
                "operation": self._query.operation.value,
                "path": self._query.path,
                "policies": msgspec.to_builtins(effects[:SHOWN_MAX]),
                "truncated": self._is_truncated or len(effects) > SHOWN_MAX,
            }
        )

    async def _readable(self, kind: str, directory: str, names: Callable[[], Iterable[str]]) -> AsyncIterator[str]:
        """Yield the names in a directory of the API that the client may list and read, up to the limit of their kind."""
        if not permits(self._ctx, directory, Operation.LIST):
            return
        async for name in cooperatively(names(), PIECE):
            self._examined[kind] = self._examined.get(kind, 0) + 1
            if self._examined[kind] > EXAMINED_MAX:
                self._is_truncated = True
                return
            if permits(self._ctx, directory + name, Operation.READ):
                yield name

    def _query_for(self, policies: list[Policy], fill: Callable[[str], str | None] | None = None) -> Query:
        query = structs.replace(self._query, policies=policies, fill=fill)
        if query.target.others is None:
            return query
        acl = partial(Acl.compile, policies, fill, query.now_ns, query.ahead_ns)
        return structs.replace(query, target=self._target_for(acl))

    # -- policies --

    async def _find_policies(self) -> None:
        store = PolicyStore.of(self._ctx.view)
        async for name in self._readable("policies", "sys/policies/acl/", store.names):
            whole = None if name == ROOT else store.load(name)
            policy = whole and narrowed(whole, self._query_for([whole]))
            if policy is not None and policy.rules:
                self._policies[name] = policy  # A guard at another route has an effect only beside a grant.
                if effect := self._effect_of(policy):
                    self._effects[name] = effect

    def _effect_of(self, policy: Policy) -> Effect | None:
        found = explain(self._query_for([policy]))
        templated = [
            RuleView(policy.name, rule.line, rule.path, sorted(rule.capabilities))
            for rule in policy.rules
            if rule.is_templated
        ]
        if found.is_allowed:
            effect = "allow"
        elif found.needs_approval:
            effect = "approval"
        elif any("deny" in rule.capabilities for rule in found.deciding):
            effect = "deny"
        else:
            effect = "templated" if templated else "insufficient"
        rules = [*found.deciding, *templated][:RULES_SHOWN_MAX]
        return Effect(policy.name, effect, rules) if rules else None

    # -- holders --

    def _judge(self, kind: str, name: str, path: str, held: set[str], entity: TemplateEntity | None = None) -> None:
        """Add a holder, if its policies are of interest: not `default` alone, unless a template singles it out."""
        policies = [self._policies[each] for each in sorted(held & self._policies.keys())]
        templates = [template for policy in policies for template in policy.templates] if entity else []
        effects = {self._effects[each].effect for each in held & self._effects.keys() if each != DEFAULT}
        if not templates and effects.isdisjoint(_DECISIVE):
            return
        try:
            filled = dict(zip(templates, fill_all(templates, entity), strict=True))
        except ForbiddenValue:  # every request of this entity is denied
            return
        found = explain(self._query_for(policies, filled.get))
        if effects.isdisjoint(_DECISIVE) and not any("{{" in rule.path for rule in found.deciding):
            return
        if len(self._holders) < SHOWN_MAX:
            self._holders.append(
                Holder(kind, name, path, found.is_allowed, found.deciding[:RULES_SHOWN_MAX], found.needs_approval)
            )
        else:
            self._is_truncated = True

    async def _readable_groups(self, groups: list[GroupHead]) -> list[GroupHead]:
        async for group in cooperatively((each for each in groups if each.id not in self._may_read), PIECE):
            self._may_read[group.id] = permits(self._ctx, f"identity/group/id/{group.id}", Operation.READ)
        return [group for group in groups if self._may_read[group.id]]

    def _identity_ids(self, kind: str) -> AsyncIterator[str]:
        return self._readable(kind, f"identity/{kind}/id/", lambda: all_paths(self._ctx.view.area(AREA_IDENTITY), kind))

    async def _find_groups(self) -> None:
        async for group_id in self._identity_ids("group"):
            if group := self._identities.groups.head(group_id):
                above = await self._readable_groups(self._identities.groups.reached_from([group_id]))
                held = {DEFAULT, *(policy for each in above for policy in each.policies)}
                self._judge("group", group.name, f"identity/group/id/{group_id}", held)

    async def _find_entities(self) -> None:
        async for entity_id in self._identity_ids("entity"):
            await self._judge_entity(entity_id)

    async def _judge_entity(self, entity_id: str) -> None:
        entity = self._identities.entity(entity_id)
        if entity is None or entity.is_disabled:
            return
        groups = await self._readable_groups(self._identities.groups_of(entity_id))
        held = {DEFAULT, *entity.policies, *(policy for group in groups for policy in group.policies)}
        values = TemplateEntity(entity, lambda: self._identities.aliases_of(entity), lambda: groups)
        self._judge("entity", entity.name, f"identity/entity/id/{entity_id}", held, values)

    async def _find_logins(self, mount: Mount) -> None:
        """Judge the records of an auth method, as its own operations show them. Its settings can name policies, too."""
        if permits(self._ctx, mount.path + "config", Operation.READ):
            await self._judge_login(mount, "auth method", mount.path, "config")
        waiting = [(directory + "/", kind) for directory, kind in LOGIN_DIRECTORIES.items()]
        while waiting:
            directory, kind = waiting.pop()
            if not permits(self._ctx, mount.path + directory, Operation.LIST):
                continue
            names = (await self._call(mount, directory.removesuffix("/"), Operation.LIST)).get("keys", [])
            async for name in self._readable("logins", mount.path + directory, names.copy):
                if name.endswith("/"):
                    waiting.append((directory + name, kind))
                else:
                    await self._judge_login(mount, kind, (directory + name).partition("/")[2], directory + name)

    async def _judge_login(self, mount: Mount, kind: str, name: str, path: str) -> None:
        record = await self._call(mount, path, Operation.READ)
        held = {*(record.get("token_policies") or record.get("policies") or ())}
        if record:
            default = set() if record.get("token_no_default_policy") else {DEFAULT}
            self._judge(kind, name, mount.path + path, held | default)

    async def _call(self, mount: Mount, path: str, requested: Operation) -> dict[str, Any]:
        """Return the data of a read or a listing of an auth method; empty if it has no such path or record."""
        engine = self._ctx.view.engine_of(mount)
        self._is_truncated |= engine is None  # its roles may hold the policies, too
        try:
            match = engine.match(path, requested) if engine else None
            if engine is None or match is None or match.declaration.writes or match.declaration.sudo:
                return {}
            fields = match.declaration.fields
            body = {"body": Page(limit=EXAMINED_MAX + 1) if fields is Page else fields()} if fields else {}
            outcome = engine.handler_named(match.declaration.handler_name)(
                self._ctx.for_mount(mount), **match.arguments, **body
            )
            data = (await outcome if inspect.isawaitable(outcome) else outcome).data
        except (NotFound, UnsupportedOperation):
            return {}
        return data if isinstance(data, dict) else {}
