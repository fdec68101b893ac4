"""The list of policies, the page of one policy, its holders, and its deletion.

A policy's *holders* are the users, roles, entities, groups and tokens that have it. Its *findings* are the errors and
warnings about its text (`findings.py`). Each page asks for the token's permissions, so that it offers only what the token
may do. `ctx.follow` makes the open page update itself when the given paths change.
"""

from typing import Any, Final

from starlette.responses import Response

from conclave.core.policy.rule_index import is_pattern
from conclave.core.policy.store import CEILING
from conclave.sdk.errors import NotFound
from conclave.sdk.names import DEFAULT, ROOT
from conclave.ui.context import PageContext
from conclave.ui.navigation import POLICIES, WHO
from conclave.ui.pages import answers
from conclave.ui.pages.policies.findings import findings_of, lines_of
from conclave.ui.routing import action, page
from conclave.ui.rules import granted_below

POLICY: Final = POLICIES + "{name...}"
ACCESS: Final = "sys/policies/access"
EXPLAIN: Final = "sys/policies/explain"
HOLDERS: Final = "sys/access/policy"
NUMBERED_LINES_MAX: Final = 10_000
"""A policy with more lines is shown without line numbers. Only nearly empty lines let so many fit into a policy."""
BUILT_IN: Final = {
    DEFAULT: "Every token has it, unless it is created without.",
    CEILING: "For compatibility with Vault; no token has it by default.",
    ROOT: "Allows everything. It cannot be changed.",
}
"""The policies that cannot be deleted, and their purposes."""


@page("sys/policies/acl")
async def list_policies(ctx: PageContext) -> Response:
    ctx.follow(f"{POLICIES}*")
    listing = await ctx.api.listing(POLICIES, ctx.query.get("after", ""))
    # The name "new" stands for any new policy, in the check whether the token may create one.
    permissions = await ctx.api.permissions(
        [WHO, ACCESS, EXPLAIN, *(POLICIES + name for name in ("new", *listing.names))]
    )
    can_explain = (
        permissions.allows(WHO, "read") or permissions.allows(ACCESS, "update") or permissions.allows(EXPLAIN, "update")
    )
    return ctx.render(
        "policies/list.html",
        listing=listing,
        readable={name for name in listing.names if permissions.allows(POLICIES + name, "read")},
        built_in=BUILT_IN,
        can_create=permissions.allows(POLICIES + "new", "update") or await _may_write_some(ctx),
        can_explain=can_explain,
    )


async def _may_write_some(ctx: PageContext) -> bool:
    """Whether the token may write policies with certain names, such as `team-*`."""
    rules = await granted_below(ctx, POLICIES)
    # A rule for "*" also covers the name "new", so the caller's check of that name has judged it already.
    return any(rule != "*" and is_pattern(rule) and "update" in granted for rule, granted in rules.items())


@page(POLICY)
async def show_policy(ctx: PageContext, name: str) -> Response:
    if not name:
        return await list_policies(ctx)
    policy = await read_policy(ctx, name)
    name = policy["name"]  # It is stored in lower case, whatever the address has.
    path = POLICIES + name
    ctx.follow(path)
    permissions = await ctx.api.permissions([POLICIES, path, EXPLAIN, HOLDERS])
    lines = lines_of(policy["policy"])
    findings = None
    if name != ROOT:
        findings = await findings_of(ctx.api, policy["policy"])
    return ctx.render(
        "policies/policy.html",
        policy=policy,
        lines=lines if len(lines) <= NUMBERED_LINES_MAX else [],
        findings=findings or [],
        purpose=BUILT_IN.get(name, ""),
        holders_address=ctx.url(path, view="holders") if permissions.allows(HOLDERS, "update") else "",
        can_list=permissions.allows(POLICIES, "list"),
        can_edit=name != ROOT and permissions.allows(path, "update"),
        can_delete=name not in BUILT_IN and permissions.allows(path, "delete"),
        can_explain=name != ROOT and permissions.allows(EXPLAIN, "update"),
    )


@page(POLICY, view="holders")
async def show_holders(ctx: PageContext, name: str) -> Response:
    answer = await answers.ask(ctx, HOLDERS, {"name": name})
    if wanted := ctx.query.get("csv"):  # The user downloads a part of the answer as a file.
        return await answers.download(answer, wanted)
    return ctx.render("policies/holders.html", status=answer.status, name=name, answer=answer)


@action(POLICY, "delete")
async def delete_policy(ctx: PageContext, name: str) -> Response:
    reply = await ctx.api.delete(POLICIES + name)
    can_list = (await ctx.api.permissions([POLICIES])).allows(POLICIES, "list")
    return ctx.redirect(ctx.url(POLICIES if can_list else ""), f"The policy {name} is deleted.", reply.warnings)


async def read_policy(ctx: PageContext, name: str) -> dict[str, Any]:
    """Return a policy's record.

    Raises:
        NotFound: it does not exist, or has expired.
    """
    try:
        return await ctx.api.read(POLICIES + name)
    except NotFound as error:
        raise NotFound(*error.messages or [f'there is no policy "{name}"']) from None
