"""sys/policies/check: the errors and warnings of a policy that is not written yet. Vault and OpenBao do not have it.

`policies/lint.py` finds the warnings, such as a rule at whose path nothing is mounted. They could reveal what exists. So this
module gives that check only the mounts, namespaces and groups that the token could list, and every valid token may use it.
"""

from collections.abc import Callable, Iterable
from functools import cache, partial
from typing import Annotated, Final

from msgspec import Meta, Struct

from conclave.core.context.equivalents import permits
from conclave.core.context.request_context import RequestContext
from conclave.core.identity.entities import Identities
from conclave.core.policy.language import PARSED_AT_ONCE_MAX, InvalidPolicy, parse_policy, plain_document
from conclave.core.policy.rules import WARNINGS_MAX, Policy
from conclave.core.routing.namespaces import Namespace
from conclave.core.routing.router import Router
from conclave.core.state.view import AREA_IDENTITY
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import Later, Operation, Response, Works, operation
from conclave.sdk.errors import InvalidRequest
lazy from conclave.system.access.policies.lint import Finding, warnings_for

# After this many rules or mounts, the check lets other requests run.
RULES_AT_ONCE: Final = 256
MOUNTS_AT_ONCE: Final = 256


class PolicyCheck(Struct):
    """A policy's document."""

    policy: Annotated[str, Meta(description="Required. The document: HCL or JSON, possibly in base64.")] = ""


class PolicyCheckOperations:
    """The policy check's part of `sys/`."""

    # `is_granted`: a token needs no rule for this path. `writes=False`: any node serves it like a read.
    @operation("policies/check", update=PolicyCheck, writes=False, is_granted=True, works=Works.IN_NAMESPACES)
    def check_policy(self, ctx: RequestContext, body: PolicyCheck) -> Later:
        """Show the first error of a policy, or else its warnings, each with its line; nothing is stored."""
        if not body.policy:
            raise InvalidRequest("'policy' parameter not supplied or empty")
        return _respond(ctx, plain_document(body.policy))


def _parsed(text: str) -> Policy | Finding:
    try:
        return parse_policy("document", text)
    except InvalidPolicy as error:
        return Finding(error.line, error.problem)


async def _respond(ctx: RequestContext, text: str) -> Response:
    parsed = await ctx.in_thread(partial(_parsed, text)) if len(text) > PARSED_AT_ONCE_MAX else _parsed(text)
    if isinstance(parsed, Finding):
        return Response({"errors": [parsed._asdict()], "warnings": []})
    known = _KnownMounts(ctx)
    here = ctx.view.namespace
    await known.drop_hidden()
    # If some mounts are hidden, a rule without a known mount may be right, and gets no warning.
    found = warnings_for(
        parsed, known.router(here), known.below, needs_mounts=known.knows_all(here), has_group=group_check(ctx)
    )
    return Response({"errors": [], "warnings": [each._asdict() for each in await first_findings(found)]})


async def first_findings(by_rule: Iterable[list[Finding]]) -> list[Finding]:
    """Collect the first warnings of `warnings_for`, in steps."""
    found: list[Finding] = []
    async for findings in cooperatively(by_rule, RULES_AT_ONCE):
        found += findings
        if len(found) >= WARNINGS_MAX:
            break
    return found[:WARNINGS_MAX]


def group_check(ctx: RequestContext) -> Callable[[str], bool] | None:
    """Return a function that tells whether a group's name exists; None if the client may not list those names."""
    if not permits(ctx, "identity/group/name/", Operation.LIST):
        return None
    return Identities(ctx.view.area(AREA_IDENTITY), ctx.view.random, ctx.now_ns).groups.has_name


class _KnownMounts:
    """The mounts that the client could list, in the request's namespace and below."""

    def __init__(self, ctx: RequestContext) -> None:
        assert ctx.acl is not None, "this operation is authenticated"
        self._acl = ctx.acl
        self._may = cache(partial(permits, ctx))  # Each rule asks again.
        self._view = ctx.view
        self._routers: dict[str, Router] = {}

    def knows_all(self, namespace: Namespace) -> bool:
        """Tell whether the client may list all mounts of a namespace."""
        return self._may(self._prefix(namespace) + "sys/mounts", Operation.READ)

    async def drop_hidden(self) -> None:
        """Limit the router of the request's namespace to the mounts that the client may see. Call it before `router`.

        A client that may not list all mounts sees those in which it has any permission. The mounts of a namespace below
        are known completely, or not at all.
        """
        if not self.knows_all(self._view.namespace):
            mounts = cooperatively(self._view.router.mounts, MOUNTS_AT_ONCE)
            reached = [mount async for mount in mounts if self._acl.reaches(mount.path)]
            self._routers[self._view.namespace.id] = Router(reached)

    def router(self, namespace: Namespace) -> Router:
        if namespace.id not in self._routers:
            self._routers[namespace.id] = self._view.within(namespace).router
        return self._routers[namespace.id]

    def below(self, start: str, /, *, is_open: bool) -> tuple[Router, str] | None:
        """Return the router of a rule's namespace, and the rest of `start` within it. This implements `lint.Below`.

        None means that the rule's mount is not checked: its namespace is sealed or locked, or its wildcard may match a
        further namespace. A namespace whose mounts the client may not list counts as missing.

        Args:
            start: the rule's path up to its first wildcard.
            is_open: whether the rule has a wildcard.
        """
        namespaces = self._view.namespaces
        here = self._view.namespace
        namespace, rest = namespaces.descend(here, start)
        # The result must not reveal a hidden namespace. So the path is then treated as one in the request's namespace.
        if not self.knows_all(namespace):
            namespace = here
            rest = start
        may_list = self._may(self._prefix(namespace) + "sys/namespaces/", Operation.LIST)
        if self._view.within(namespace).is_sealed or any(each.lock for each in namespaces.lineage(namespace)):
            return None
        # A wildcard in the first segment, as in `team*`, may match a child namespace. Whether there is one counts only if the
        # client may list them.
        may_match_child = is_open and "/" not in rest
        if may_match_child and may_list and namespaces.has_children(namespace):
            return None
        return self.router(namespace), rest

    def _prefix(self, namespace: Namespace) -> str:
        # The namespace's path relative to the request's, such as "team/"; empty for the request's namespace itself.
        return namespace.path.removeprefix(self._view.namespace.path)
