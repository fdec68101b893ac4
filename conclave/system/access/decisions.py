"""Decides one request for many holders, with the core's ACL.

A *holder* is a set of policies and grants that apply together, such as those of one login (`holders.py`). Compiling a whole
ACL for each of thousands of holders would be slow. So each policy is first *narrowed* to the rules that can cover the
request. Most holders then have the same few rules, and share one cached decision.

A *grant* gives a level of access to one object, and comes here as a `Policy` whose field `grant` is set. A *guard* is a
`deny`, a parameter rule or a control group in a written policy. A guard on the data of a secret also holds for what a grant
permits at the secret's other routes, such as `rotate/` (`core/policy/grants.py`). So narrowing keeps the rules for these
*data targets*.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from msgspec import structs

from conclave.core.context.equivalents import judged
from conclave.core.context.request_context import RequestContext
from conclave.core.identity.templates import ForbiddenValue, fill_all
from conclave.core.policy.acl import Acl
from conclave.core.policy.rules import Policy
from conclave.core.policy.targets import Target
from conclave.core.state.clock import rules_ahead_ns
from conclave.sdk.names import ROOT
from conclave.system.access.paths import Resolved
from conclave.system.access.policies.explain import Explanation, Query, data_targets, explain, narrowed
lazy from conclave.system.access.holders import Holder
lazy from conclave.system.access.reader import Reader

CACHED_MAX: Final = 1024
"""Decisions that a judge remembers. Most holders share theirs, but templates give each its own."""


class Judge:
    """One request, for the holders of one namespace: that of the request, or one above it.

    Args:
        replaced: policies that count in place of the stored ones; None deletes one.
    """

    def __init__(self, reader: Reader, request: Resolved, replaced: Mapping[str, Policy | None] | None = None) -> None:
        self._reader = reader
        self._replaced = replaced or {}
        self.query = partial(query_for, reader.ctx, request)
        # Three caches, for the results of `narrowed`, `data_targets` and `decide`.
        self._narrowed: dict[object, Policy] = {}
        self._data: dict[Policy, list[Target]] = {}
        self._decided: dict[object, Explanation] = {}

    def narrowed(self, policy: Policy, data: Sequence[Target] = ()) -> Policy:
        """Return a policy with only the rules that can cover the request, or one of the data targets in `data`."""
        key = (policy, *(each.path for each in data))
        if key not in self._narrowed:
            self._narrowed[key] = narrowed(policy, self.query([policy]), data)
        return self._narrowed[key]

    def _data_targets(self, policies: Sequence[Policy]) -> list[Target]:
        """Return the data targets of the request, for the grants among these policies."""
        narrowed_grants = [self.narrowed(policy) for policy in policies if policy.grant]
        by_path: dict[str, Target] = {}
        for policy in narrowed_grants:
            if not policy.grant:  # Narrowing has removed the grant, because it does not cover the request.
                continue
            if policy not in self._data:
                self._data[policy] = data_targets(policy, self.query([policy]))
            for target in self._data[policy]:
                by_path[target.path] = target
        return list(by_path.values())

    def policies_of(self, holder: Holder) -> list[Policy]:
        """Return the whole policies and grants of a holder, without missing and hidden ones."""
        return holder.load(self._replaced)

    def decide(self, holder: Holder) -> Explanation:
        """Return the decision on a holder's request, if it has no fields and is not wrapped."""
        if holder.is_disabled:
            return denial("the entity is disabled")
        whole = self.policies_of(holder)
        templates = [template for policy in whole for template in policy.templates]
        try:
            filled = dict(zip(templates, fill_all(templates, holder.template_values()), strict=True))
        except ForbiddenValue as error:
            return denial(f"every request is denied: {error}")
        data = self._data_targets(whole)
        narrowed_policies = (self.narrowed(each, data) for each in whole)
        # A policy without a remaining rule decides nothing, except the root policy, which needs none.
        policies = [each for each in narrowed_policies if each.all_rules or each.name == ROOT]
        # Holders share a decision if they have the same policies, and the same values for the templates in these.
        key = tuple((each, *map(filled.get, each.templates)) for each in policies)
        found = self._decided.get(key) or explain(self.query(policies, filled.get))
        if len(self._decided) < CACHED_MAX:
            self._decided[key] = found
        return found


def result_of(found: Explanation) -> str:
    """Return "allow", "approval", "deny", or "conditional" if it depends on the request's fields or wrapping."""
    if found.is_allowed:
        return "allow"
    if found.needs_approval:
        return "approval"
    return "conditional" if found.reason.startswith("a condition") else "deny"


def rank_of(found: Explanation) -> int:
    """Return a key that sorts the widest access first."""
    return ("allow", "conditional", "approval", "deny").index(result_of(found))


def denial(reason: str) -> Explanation:
    """Return a denial in which no rule has a part."""
    return Explanation(is_allowed=False, reason=reason, deciding=[], outranked=[])


def query_for(
    ctx: RequestContext,
    request: Resolved,
    policies: Sequence[Policy],
    fill: Callable[[str], str | None] | None = None,
    fields: Mapping[str, Any] | None = None,
) -> Query:
    """Return the query for policies of the context's namespace. It reads no storage later, so it can go to a thread.

    Args:
        fill: returns the value of a template in a rule's path; None if it has none.
        fields: replace those of `request`, unless they are empty.
    """
    now_ns = ctx.now_ns
    # A rule expires at a date, so the ACL needs the cluster's time minus the wall clock. A jump back of the wall clock
    # counts only once an operator has accepted it.
    ahead_ns = rules_ahead_ns(ctx.view)
    declared = request.declaration
    path = request.whole_path.removeprefix(ctx.view.namespace.path)
    acl = partial(Acl.compile, policies, fill, now_ns, ahead_ns)
    target, parameters, _ = judged(ctx, path, request.operation, fields or request.fields, acl)
    # `target.others` finds the same request at other routes, and may read the storage. So it runs now, and is replaced by
    # a function that returns its result.
    others = list(target.others()) if target.others else []
    target = structs.replace(target, others=others.copy if others else None)
    needs_sudo, is_granted = (declared.sudo, declared.is_granted) if declared else (False, False)
    return Query(
        policies=policies,
        target=target,
        operation=request.operation,
        fill=fill,
        now_ns=now_ns,
        ahead_ns=ahead_ns,
        sudo_needed=needs_sudo,
        parameters=parameters,
        is_granted=is_granted,
    )
