"""sys/policies/explain and access: why a request is allowed or denied, and who may make it. Vault and OpenBao lack both.

`core/policy/explain.py` has the reasoning; this module finds the policies of a token, an entity, or a list of names.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta, Struct

from conclave.core.context.caller import is_known_to_caller
from conclave.core.context.equivalents import judged
from conclave.core.context.permissions import AclInputs, acl_inputs_of, find_token, policies_of, rights_of
from conclave.core.context.request_context import RequestContext
from conclave.core.context.targets import check_path_length
from conclave.core.policy.acl import Acl
from conclave.core.policy.explain import Explanation, Query, explain
from conclave.core.policy.language import PARSED_AT_ONCE_MAX, parse_policy, plain_document
from conclave.core.policy.rules import Policy
from conclave.core.policy.targets import Target
from conclave.core.request.pipeline import Pipeline
from conclave.core.routing.namespaces import Namespace
from conclave.core.state.clock import rules_ahead_ns
from conclave.core.tokens.store import TokenRecord, Tokens
from conclave.sdk.auth.token_fields import POLICIES_MAX
from conclave.sdk.engine import Declaration, Later, Operation, Request, Response, Works, operation
from conclave.sdk.errors import InvalidRequest, RequestError
from conclave.system.access.survey import Survey

OPERATIONS: Final = {"get": "read", "put": "update", "post": "update", "write": "update"}
"""Other names that clients have for operations."""
SURVEYED_PATH_CHARACTERS_MAX: Final = 4096
"""The path is compared with the rules of every policy."""
RULES_AT_ONCE_MAX: Final = 200
"""More rules are explained in a thread, because an explanation compiles them up to three times."""


class Access(Struct):
    """A request."""

    path: Annotated[str, Meta(description="The path of the request.")] = ""
    operation: Annotated[str, Meta(description="read, create, update, patch, delete, list or scan.")] = "read"


class Explain(Access):
    """A request, and its client: one of `token`, `accessor`, `entity_id` and `policies`; by default the client itself."""

    token: Annotated[str, Meta(description="A token.")] = ""
    accessor: Annotated[str, Meta(description="The accessor of a token.")] = ""
    entity_id: Annotated[str, Meta(description="An entity: only the policies of its identity count.")] = ""
    policies: Annotated[list[str] | None, Meta(description="Names of policies.")] = None
    document: Annotated[str, Meta(description="A policy that is not written yet, and counts besides `policies`.")] = ""
    parameters: Annotated[
        dict[str, Any] | None, Meta(description="The fields of the request, where rules restrict them.")
    ] = None


@dataclass
class ExplainOperations:
    """The explanations' part of `sys/`."""

    pipeline: Pipeline
    unlisted = ("policies/explain",)

    @operation("policies/explain", update=Explain, writes=False, works=Works.IN_NAMESPACES)
    def explain_access(self, ctx: RequestContext, body: Explain) -> Response | Later:
        """Tell whether a request is allowed, which rule decides, and which rule would grant access."""
        if len(body.document) > PARSED_AT_ONCE_MAX:
            return self._explain_later(ctx, body)
        return self._explain(ctx, body, parse_policy("document", plain_document(body.document)))

    async def _explain_later(self, ctx: RequestContext, body: Explain) -> Response:
        document = await ctx.in_thread(lambda: parse_policy("document", plain_document(body.document)))
        response = self._explain(ctx, body, document)
        return response if isinstance(response, Response) else await response

    def _explain(self, ctx: RequestContext, body: Explain, document: Policy) -> Response | Later:
        path = _path(body.path)
        requested, declared = self._route(ctx, path, _operation(body.operation))
        acl_inputs, owner = _acl_inputs(ctx, body, document)
        whole_path = ctx.view.namespace.path + path
        filled = dict(
            zip((path for each in acl_inputs.policies for path in each.templates), acl_inputs.filled, strict=True)
        )
        target, parameters = _judged(
            ctx, owner, whole_path, requested, body.parameters or {}, partial(acl_inputs.compile, ctx.view)
        )
        query = Query(
            acl_inputs.policies,
            target,
            requested,
            filled.get,
            ctx.now_ns,
            rules_ahead_ns(ctx.view),
            declared is not None and declared.sudo,
            parameters,
            declared is not None and declared.is_granted,
        )
        if not whole_path.startswith(owner.path):
            reason = f"the token belongs to the namespace {owner.path!r}, and works only there and below"
            return _respond(query, path, owner, Explanation(is_allowed=False, reason=reason, deciding=[], outranked=[]))
        if sum(len(policy.rules) for policy in acl_inputs.policies) > RULES_AT_ONCE_MAX:
            return _respond_later(ctx, query, path, owner)
        return _respond(query, path, owner, explain(query))

    @operation("policies/access", update=Access, writes=False, works=Works.IN_NAMESPACES)
    def survey_access(self, ctx: RequestContext, body: Access) -> Later:
        """Show which policies decide a request and who holds them, among those that the client may list and read."""
        path, requested = _path(body.path), _operation(body.operation)
        if len(path) > SURVEYED_PATH_CHARACTERS_MAX:
            raise InvalidRequest(f"the path has more than {SURVEYED_PATH_CHARACTERS_MAX} characters")
        requested, declared = self._route(ctx, path, requested)

        def target_for(acl: Callable[[], Acl]) -> Target:
            return _judged(ctx, ctx.view.namespace, ctx.view.namespace.path + path, requested, {}, acl)[0]

        query = Query(
            (),
            target_for(partial(Acl.compile, ())),
            requested,
            now_ns=ctx.now_ns,
            ahead_ns=rules_ahead_ns(ctx.view),
        )
        if declared is not None:
            query = msgspec.structs.replace(query, sudo_needed=declared.sudo, is_granted=declared.is_granted)
        if declared is not None and (declared.is_granted or not declared.authenticated):
            ctx.warn("this request needs no policy that allows it")
        return Survey(ctx, query, target_for).respond()

    def _route(self, ctx: RequestContext, path: str, requested: Operation) -> tuple[Operation, Declaration | None]:
        """Return the operation that policies judge, and its declaration."""
        usual = Operation.UPDATE if requested is Operation.CREATE else requested
        request = Request("", usual, path, namespace=ctx.view.namespace.path)
        plan, request, view = self.pipeline.planner.route(request, ctx.view.root)
        if requested is Operation.CREATE and plan.engine is not None and plan.declaration is not None:
            there = RequestContext(plan, request, view, ctx.token_record, ctx.runtime)
            with suppress(RequestError):  # Only a route that looks for the record can reject its name.
                if plan.engine.exists(there, plan.location.relative_path) is None:
                    ctx.warn('at this path, every write counts as "update", even one that creates something')
                    return usual, plan.declaration
        return requested, plan.declaration


def _judged(
    ctx: RequestContext,
    owner: Namespace,
    whole_path: str,
    requested: Operation,
    fields: dict[str, Any],
    acl: Callable[[], Acl],
) -> tuple[Target, dict[str, Any]]:
    """Return the target of a request within the namespace of the policies, and its fields. Both can go to a thread."""
    view = ctx.view.root.within(owner)
    there = RequestContext(ctx.plan, ctx.request, view, ctx.token_record, ctx.runtime)
    target, parameters, _ = judged(there, whole_path.removeprefix(owner.path), requested, fields, acl)
    others = list(target.others()) if target.others else []
    return msgspec.structs.replace(target, others=others.copy if others else None), parameters


async def _respond_later(ctx: RequestContext, query: Query, path: str, owner: Namespace) -> Response:
    return _respond(query, path, owner, await ctx.in_thread(partial(explain, query)))


def _respond(query: Query, path: str, owner: Namespace, found: Explanation) -> Response:
    return Response(
        {
            "allowed": found.is_allowed,
            "deciding_rules": msgspec.to_builtins(found.deciding),
            "grant": found.grant,
            "needs_approval": found.needs_approval,
            "operation": query.operation.value,
            "outranked_rules": msgspec.to_builtins(found.outranked),
            "path": path,
            "policies": [policy.name for policy in query.policies],
            "policy_namespace": owner.path,
            "reason": found.reason,
        }
    )


def _path(given: str) -> str:
    path = given.strip().removeprefix("/").removeprefix("v1/")
    if not path:
        raise InvalidRequest("missing path")
    check_path_length(path)
    return path


def _operation(name: str) -> Operation:
    cleaned = name.strip().lower()
    try:
        return Operation(OPERATIONS.get(cleaned, cleaned))
    except ValueError:
        raise InvalidRequest(f"unknown operation {name!r}; there are {', '.join(Operation)}") from None


def _acl_inputs(ctx: RequestContext, body: Explain, document: Policy) -> tuple[AclInputs, Namespace]:
    """Return the policies that apply to the specified client, and their namespace."""
    given = [name for name in ("token", "accessor", "entity_id") if getattr(body, name)]
    given += ["policies"] if body.policies is not None or body.document else []
    if len(given) > 1:
        raise InvalidRequest(f"only one of {' and '.join(given)} can be explained at once")
    if given == ["policies"]:
        names = tuple(dict.fromkeys(name.lower() for name in body.policies or ()))
        if len(names) > POLICIES_MAX:
            raise InvalidRequest(f"at most {POLICIES_MAX} policies can be explained at once")
        acl_inputs = acl_inputs_of(ctx.view, names, "")
        return _with_document(acl_inputs, document) if body.document else acl_inputs, ctx.view.namespace
    if body.entity_id:
        rights = rights_of(ctx.view, body.entity_id)
        if not rights.is_good:
            raise InvalidRequest("there is no such entity, or it is disabled")
        return acl_inputs_of(ctx.view, tuple(rights.policies), body.entity_id), ctx.view.namespace
    record = _token(ctx, body)
    owner = ctx.view.above(record.namespace_id)
    rights = rights_of(owner, record.entity_id)
    if not rights.is_good:
        raise InvalidRequest("the token's entity is disabled or gone: every request is denied")
    names = policies_of(record, rights)
    return acl_inputs_of(owner, names, record.entity_id), owner.namespace


def _with_document(acl_inputs: AclInputs, parsed: Policy) -> AclInputs:
    filled = (*acl_inputs.filled, *(None for _ in parsed.templates))
    return AclInputs((*acl_inputs.policies, parsed), filled)


def _token(ctx: RequestContext, body: Explain) -> TokenRecord:
    if body.accessor:
        record = Tokens(ctx.view).lookup_accessor(body.accessor)
    else:
        record = find_token(ctx.view, body.token or ctx.request.token)
    if record is None or not is_known_to_caller(ctx, record):
        raise InvalidRequest("the token is unknown, or it has expired or was revoked")
    return record
