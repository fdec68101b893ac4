"""Decides one request for many holders, with the core's ACL."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from msgspec import structs

from conclave.core.context.equivalents import judged
from conclave.core.context.request_context import RequestContext
from conclave.core.identity.templates import ForbiddenValue, fill_all
from conclave.core.policy.acl import Acl
from conclave.core.policy.explain import Explanation, Query, explain, narrowed
from conclave.core.policy.rules import Policy
from conclave.core.state.clock import rules_ahead_ns
from conclave.sdk.names import ROOT
from conclave.system.access.holders import Holder
from conclave.system.access.paths import Resolved
from conclave.system.access.reader import Reader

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
        self._narrowed: dict[str, Policy] = {}
        self._decided: dict[object, Explanation] = {}

    def narrowed(self, policy: Policy) -> Policy:
        """Return a policy with only the rules that can cover the request."""
        if policy.name not in self._narrowed:
            self._narrowed[policy.name] = narrowed(policy, self.query([policy]))
        return self._narrowed[policy.name]

    def policies_of(self, holder: Holder) -> list[Policy]:
        """Return the whole policies of a holder, without missing and hidden ones."""
        names = sorted({name for name, _ in holder.grants})
        found = (self._replaced[name] if name in self._replaced else self._reader.policy(name) for name in names)
        return list(filter(None, found))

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
        policies = [each for each in map(self.narrowed, whole) if each.rules or each.name == ROOT]
        key = tuple((each.name, *map(filled.get, each.templates)) for each in policies)
        found = self._decided.get(key) or explain(self.query(policies, filled.get))
        if len(self._decided) < CACHED_MAX:
            self._decided[key] = found
        return found


def result_of(found: Explanation) -> str:
    """Return "allow", "approval", "deny", or "conditional" if it depends on the request's fields or wrapping."""
    if found.is_allowed or found.needs_approval:
        return "allow" if found.is_allowed else "approval"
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
    """Return the query for policies of the context's namespace. It can go to a thread."""
    times, declared = (ctx.now_ns, rules_ahead_ns(ctx.view)), request.declaration
    path, acl = request.whole_path.removeprefix(ctx.view.namespace.path), partial(Acl.compile, policies, fill, *times)
    target, parameters, _ = judged(ctx, path, request.operation, fields or request.fields, acl)
    others = list(target.others()) if target.others else []
    target = structs.replace(target, others=others.copy if others else None)
    needs_sudo, is_granted = (declared.sudo, declared.is_granted) if declared else (False, False)
    return Query(policies, target, request.operation, fill, *times, needs_sudo, parameters, is_granted)
