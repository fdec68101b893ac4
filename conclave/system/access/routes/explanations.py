"""sys/policies/explain: why a request is allowed or denied. Vault and OpenBao lack it.

`system/access/policies/explain.py` has the reasoning; this module finds the policies of a token, a person, or a list of
names. A *person* is a user or an application with its logins and its entity (`people.py`).
"""

from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import Annotated, Any, Final, NamedTuple

import msgspec
from msgspec import Meta, Struct

from conclave.core.context.caller import is_known_to_caller
from conclave.core.context.permissions import (
    AclInputs,
    acl_inputs_of,
    find_token,
    is_wrapping_token,
    policies_of,
    rights_of,
)
from conclave.core.context.request_context import RequestContext
from conclave.core.identity.templates import ForbiddenValue, fill_all
from conclave.core.policy.language import PARSED_AT_ONCE_MAX, parse_policy, plain_document
from conclave.core.policy.rules import Policy
from conclave.core.routing.namespaces import Namespace
from conclave.core.tokens.store import Holding, TokenRecord, Tokens
from conclave.sdk.auth.token_fields import POLICIES_MAX
from conclave.sdk.engine import Later, Response, Works, operation
from conclave.sdk.errors import InvalidRequest, PermissionDenied
from conclave.system.access.paths import Resolved, resolve
from conclave.system.access.routes.access import Access
lazy from conclave.system.access.decisions import denial, query_for, rank_of
lazy from conclave.system.access.holders import Holder, login_holder
lazy from conclave.system.access.logins import Logins
lazy from conclave.system.access.mistakes import likely_mistake, skipped_templates
lazy from conclave.system.access.people import Person, find_person, person_of
lazy from conclave.system.access.policies.explain import Explanation, Query, explain
lazy from conclave.system.access.reader import Reader, context_in

RULES_AT_ONCE_MAX: Final = 200
"""More rules are explained in a thread, because an explanation compiles them up to three times."""


class Explain(Access):
    """A request, and its client: one of `name`, `token`, `accessor`, `entity_id` and `policies`; by default the caller."""

    token: Annotated[
        str,
        Meta(
            description="The token that makes the request; the client's by default. Send at most one of `token`, "
            "`accessor`, `entity_id`, `name` and `policies`."
        ),
    ] = ""
    accessor: Annotated[str, Meta(description="The accessor of a token.")] = ""
    entity_id: Annotated[str, Meta(description="The id of an entity whose logins and tokens are checked.")] = ""
    name: Annotated[str, Meta(description="A user or role, as `kate` or `userpass/kate`; or an entity's name.")] = ""
    policies: Annotated[list[str] | None, Meta(description="Names of policies.")] = None
    document: Annotated[
        str, Meta(description="The text of an unsaved policy, which is used in addition to `policies`.")
    ] = ""
    parameters: Annotated[
        dict[str, Any] | None, Meta(description="The fields of the request, where rules restrict them.")
    ] = None


class ExplainOperations:
    """The explanations' part of `sys/`."""

    # The web interface offers no generated page for this path.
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
        given = [name for name in ("token", "accessor", "entity_id", "name") if getattr(body, name)]
        if _names_policies(body):
            given.append("policies")
        if len(given) > 1:
            raise InvalidRequest(f"only one of {' and '.join(given)} can be explained at once")
        question = _Question(ctx, body, resolve(ctx, body.path, body.operation))
        if body.name or body.entity_id:
            return _explain_person(question)
        # Throughout this module, `owner` is the namespace that the explained policies belong to.
        acl_inputs, owner = _acl_inputs(ctx, body, document)
        query = question.query(acl_inputs, owner)
        if not question.request.whole_path.startswith(owner.path):
            reason = f"the token belongs to the namespace {owner.path!r}, and works only there and below"
            return question.respond(query, owner, denial(reason))
        if sum(len(policy.all_rules) for policy in acl_inputs.policies) > RULES_AT_ONCE_MAX:
            return question.respond_later(query, owner)
        found, skipped = question.explain(query)
        return question.respond(query, owner, found, incomplete=skipped)


class _Question(Struct, frozen=True):
    """One call of the route. `request` is the request that it asks about, as policies see it."""

    ctx: RequestContext
    body: Explain
    request: Resolved

    def query(self, inputs: AclInputs, owner: Namespace) -> Query:
        """Return the input of `explain` for these policies."""
        # A *template* is a path in a policy with a placeholder, such as the entity's name. `inputs.filled` has each of them
        # with the client's values, in this order; None leaves its rule out.
        templates = (path for each in inputs.policies for path in each.templates)
        filled = dict(zip(templates, inputs.filled, strict=True))
        owner_context = context_in(self.ctx, self.ctx.view.root.within(owner))
        return query_for(owner_context, self.request, inputs.policies, filled.get, self.body.parameters)

    async def respond_later(self, query: Query, owner: Namespace) -> Response:
        found, skipped = await self.ctx.in_thread(partial(self.explain, query))
        return self.respond(query, owner, found, incomplete=skipped)

    def explain(self, query: Query) -> tuple[Explanation, list[str]]:
        """Return the explanation, and the response's `incomplete`: remarks on templates that could not be checked."""
        found = explain(query)
        # A list of policies has no client whose values could fill the templates.
        skipped = skipped_templates(query, found) if _names_policies(self.body) else []
        if skipped:
            found = msgspec.structs.replace(found, reason=f"{found.reason}, but a rule with a template was not checked")
        return found, skipped

    def respond(self, query: Query, owner: Namespace, found: Explanation, **more: object) -> Response:
        """Return the response, and add its warnings to the context. `more` overrides fields of the response."""
        names = [policy.name for policy in query.policies]
        unknown = sorted({name.lower() for name in self.body.policies or ()}.difference(names))
        mistakes = []
        if mistake := likely_mistake(self.request, query.policies, owner.path):
            mistakes.append(mistake)
        mistakes += [f"There is no such policy: {name!r}." for name in unknown]
        # `request.problem` is a sentence if no route serves the path. `request.correction` is one if the path was typed as
        # for `kv get`, so that the explanation is about another path, that of the API.
        for warning in filter(None, (*mistakes, self.request.problem)):
            self.ctx.warn(warning)
        if self.request.correction and found.is_allowed:
            self.ctx.warn("Only that API path is allowed. An application that requests the path as you typed it fails.")
        reason = found.reason
        if unknown and not names:
            reason = f"there is no such policy: {unknown[0]!r}"
        return Response(
            {
                "allowed": found.is_allowed,
                "caveats": [],
                "deciding_rules": msgspec.to_builtins(found.deciding),
                "grant": found.grant,
                "incomplete": [],
                "login": "",
                "mistakes": mistakes,
                "needs_approval": found.needs_approval,
                "operation": query.operation.value,
                "outranked_rules": msgspec.to_builtins(found.outranked),
                "path": self.request.path,
                # A grant (`core/grants/`) is loaded as a policy, but is not listed as one.
                "policies": [each.name for each in query.policies if not each.grant],
                "policy_namespace": owner.path,
                "reason": reason,
                **more,
            }
        )


def _names_policies(body: Explain) -> bool:
    """Tell whether a question is about given policies, instead of those of a token or a person."""
    return body.policies is not None or bool(body.document)


class _Client(NamedTuple):
    """One login or token of a person.

    Attributes:
        label: empty for an entity without a usable login.
        load_policies: raises `ForbiddenValue` or `PermissionDenied` if all of the client's requests are denied.
    """

    label: str
    load_policies: Callable[[], AclInputs]


# A tuple evaluates its annotations, so these aliases keep the import lazy.
type _Explanation = Explanation
type _Query = Query


class _Result(NamedTuple):
    explanation: _Explanation
    query: _Query
    label: str


async def _explain_person(question: _Question) -> Response:
    """Explain the login or token with the widest access. Each has its own policies, so they do not add up."""
    ctx = question.ctx
    # A `Reader` returns only the records that the caller may see. It notes what it has left out, and `reader.remarks` has
    # these notes as the response's `incomplete` and `caveats`.
    reader = await Reader.open(question.ctx)
    results = []
    async for client in _clients_of(reader, await _person(reader, question.body)):
        try:
            query = question.query(client.load_policies(), ctx.view.namespace)
            found = await ctx.in_thread(partial(explain, query))
        except (ForbiddenValue, PermissionDenied) as error:
            query = question.query(AclInputs(()), ctx.view.namespace)
            found = denial(f"every request is denied: {' '.join(str(error).split())}")
        results.append(_Result(found, query, client.label))
        if found.is_allowed:
            break
    # The widest access has the lowest rank. There is a result, because `_clients_of` yields at least one client.
    found, query, label = min(results, key=lambda each: rank_of(each.explanation))
    reason = found.reason + (f", for {label}" if label else "")
    if reader.incomplete and not found.is_allowed:
        reason += "; policies that are left out may allow it"
    return question.respond(query, ctx.view.namespace, found, reason=reason, login=label, **reader.remarks)


async def _person(reader: Reader, body: Explain) -> Person:
    if body.name:
        person = await find_person(reader, body.name)
        if person.entity and person.entity.is_disabled:
            raise InvalidRequest(f"{person.name!r} is disabled: every request is denied")
        return person
    entity = reader.identities.resolve_entity(body.entity_id)
    if entity is None or entity.is_disabled:
        raise InvalidRequest("there is no such entity, or it is disabled")
    if reader.entity(entity.id) is None:  # This route may show its policies, but not its aliases.
        return Person("", entity, [])
    return person_of(reader, await Logins.read(reader), entity)


async def _clients_of(reader: Reader, person: Person) -> AsyncIterator[_Client]:
    """Yield each login of a person, and then the person's tokens whose rights no earlier login or token has."""
    view = reader.view
    entity_id = person.entity.id if person.entity else ""
    rights = rights_of(view, entity_id)
    # The rights of each login and token so far: the names of its policies, and then its `Holding`, which says how its grants
    # differ from the entity's.
    seen = set()
    for login in (each for each in person.logins if each.is_usable):
        holder = login_holder(reader, login)
        if holder.caveat:
            reader.caveat(holder.caveat)
        login_policies = sorted(set(login.policies))
        holding = Holding(login.role_id)
        seen.add((*sorted({*login_policies, *rights.policies}), holding))
        if entity_id:
            yield _Client(login.spelling, partial(acl_inputs_of, view, login_policies, entity_id, holding))
        else:
            yield _Client(login.spelling, partial(_at_first_login, holder))
    if not seen:  # There is no usable login, so explain the policies of the entity alone.
        yield _Client("", partial(acl_inputs_of, view, (), entity_id))
    if ids := person.entity_ids:
        async for token in reader.tokens():
            key = (*policies_of(token, rights), token.holding or Holding())
            if token.entity_id in ids and not is_wrapping_token(token) and key not in seen:
                seen.add(key)
                load = partial(acl_inputs_of, view, token.policies, entity_id, token.holding)
                yield _Client(f"the token with the accessor {token.accessor}", load)


def _at_first_login(holder: Holder) -> AclInputs:
    """Return the policies of a login that has no entity yet, with the templates filled as its first use would fill them."""
    policies = acl_inputs_of(holder.reader.view, tuple(holder.policies)).policies
    templates = (path for each in policies for path in each.templates)
    return AclInputs(policies, fill_all(templates, holder.template_values()))


def _acl_inputs(ctx: RequestContext, body: Explain, document: Policy) -> tuple[AclInputs, Namespace]:
    """Return the policies of a list or a token, and their namespace."""
    if _names_policies(body):
        names = tuple(dict.fromkeys(name.lower() for name in body.policies or ()))
        if len(names) > POLICIES_MAX:
            raise InvalidRequest(f"at most {POLICIES_MAX} policies can be explained at once")
        acl_inputs = acl_inputs_of(ctx.view, names)
        if body.document:
            acl_inputs = _with_document(acl_inputs, document)
        return acl_inputs, ctx.view.namespace
    record = _token(ctx, body)
    owner = ctx.view.above(record.namespace_id)
    rights = rights_of(owner, record.entity_id)
    if not rights.is_good:
        raise InvalidRequest("the token's entity is disabled or gone: every request is denied")
    return acl_inputs_of(owner, record.policies, record.entity_id, record.holding), owner.namespace


def _with_document(acl_inputs: AclInputs, parsed: Policy) -> AclInputs:
    """Add an unsaved policy. No client gives values for its templates, so None leaves each of them out."""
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
