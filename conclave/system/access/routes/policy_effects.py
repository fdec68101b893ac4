"""sys/policies/dry-run and sys/access/policy: what writing or deleting a policy would affect. Vault and OpenBao lack both.

The dry run is a route of its own, not a field of the policy's write: a server that ignores such a field would store the
policy.

The *holders* of a policy are the users, roles, groups and tokens that have it. The handlers here check the request and limit
its time. `system/access/dry_run.py` and `system/access/policy_holders.py` do the work.
"""

import asyncio
from dataclasses import dataclass
from importlib import import_module
from typing import Annotated

from msgspec import Meta, Struct

from conclave.core.context.equivalents import permits
from conclave.core.context.request_context import RequestContext
from conclave.core.local_node import LocalNode
from conclave.core.policy.store import NAME_CHARACTERS_MAX, RESERVED
from conclave.sdk.engine import Later, Operation, Response, Works, operation
from conclave.sdk.errors import InvalidRequest, PermissionDenied, Unavailable
from conclave.sdk.fields.marks import MULTILINE, normalized
from conclave.system.access.routes.policy_checks import PolicyCheck, PolicyCheckOperations
lazy from conclave.system.access.dry_run import dry_run
lazy from conclave.system.access.policy_holders import usage
lazy from conclave.system.access.reader import Reader


class PolicyName(Struct):
    """A policy."""

    name: Annotated[
        str, Meta(description="Required. The policy's name."), normalized(lambda name: name.lower().strip("/"))
    ] = ""


class PolicyHolders(PolicyName):
    """A policy, and how long the client waits."""

    timeout_seconds: Annotated[int, Meta(ge=0, le=3600, description="Give up after this many seconds; 0: never.")] = 0


class DryRun(PolicyName):
    """A policy's new document."""

    policy: Annotated[str, Meta(description="Required. The document: HCL or JSON, possibly in base64."), MULTILINE] = ""
    since: Annotated[
        str,
        Meta(
            description="Also test the new policy on the audit log's requests since then: an age, such as `7d`, or RFC "
            "3339."
        ),
    ] = ""


@dataclass
class PolicyEffectOperations:
    """The part of `sys/` about the effects of a policy."""

    node: LocalNode

    @operation("policies/dry-run", update=DryRun, writes=False, works=Works.IN_NAMESPACES)
    def try_policy(self, ctx: RequestContext, body: DryRun) -> Later:
        """Show the difference to the stored policy, and who would gain and lose what; nothing is stored."""
        name = _name(body)
        if name in RESERVED:
            raise InvalidRequest(f'cannot update "{name}" policy')
        if not body.policy:
            raise InvalidRequest("'policy' parameter not supplied or empty")
        if not permits(ctx, f"sys/policies/acl/{name}", Operation.READ):
            raise PermissionDenied(f"permission denied: a dry run needs 'read' on sys/policies/acl/{name}")
        return self._try(ctx, name, body)

    async def _try(self, ctx: RequestContext, name: str, body: DryRun) -> Response:
        # Load the lazily imported module in a thread, so that its first use does not block the event loop.
        await ctx.in_thread(lambda: import_module("conclave.system.access.dry_run"))

        try:
            async with asyncio.timeout(ctx.request.seconds_max):
                answer = await dry_run(self.node, ctx, name, body.policy, body.since)
        except TimeoutError:
            raise Unavailable("the dry run takes longer than the listener's max_request_duration") from None
        # The warnings of the policy's check, such as that of a rule without an effect, become those of the response.
        checked = await PolicyCheckOperations().check_policy(ctx, PolicyCheck(body.policy))
        return Response(
            answer, warnings=[f"line {each['line']}: {each['message']}" for each in checked.data["warnings"]]
        )

    @operation("access/policy", read=PolicyHolders, update=PolicyHolders, writes=False, works=Works.IN_NAMESPACES)
    def show_policy_holders(self, ctx: RequestContext, body: PolicyHolders) -> Later:
        """Show the users, roles, groups and tokens that hold a policy."""
        return _holders(ctx, _name(body), body.timeout_seconds)


async def _holders(ctx: RequestContext, name: str, seconds: int) -> Response:
    reader = await Reader.open(ctx)
    try:
        async with asyncio.timeout(seconds or None):
            return Response(await usage(reader, name))
    except TimeoutError:
        raise Unavailable(f"finding the holders takes more than {seconds} s; raise timeout_seconds") from None


def _name(body: PolicyName) -> str:
    name = body.name.lower().strip("/")
    if not 0 < len(name) <= NAME_CHARACTERS_MAX:
        raise InvalidRequest(f"a policy's name has 1 to {NAME_CHARACTERS_MAX} characters")
    return name
