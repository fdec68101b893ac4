"""What writing a policy would change: its text, its holders' rights, and the requests in the audit log. Nothing is written.

A *holder* has policies that apply together, as a token does, or a login with its entity and groups (`holders.py`). A `Judge`
decides one request for a holder, and can do so with the new policy in place of the stored one. The `Reader` reads records for
the client, and collects the notes about what the answer lacks.
"""

from difflib import SequenceMatcher, unified_diff
from functools import partial
from typing import Any, Final, override

from msgspec import json, structs

from conclave.audit_logs.search.periods import to_second
from conclave.audit_logs.search.query import ROWS_MAX, Grouping, Query, Row, query_of
from conclave.core.context.request_context import RequestContext
from conclave.core.local_node import LocalNode
from conclave.core.policy.language import policy_of, read_document
from conclave.core.policy.rules import Policy, Rule
from conclave.core.policy.store import PolicyStore
from conclave.formats.timestamps import rfc3339
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.errors import InvalidRequest
from conclave.system.access.audit_search.members import search_cluster
from conclave.system.access.changes import changes
from conclave.system.access.decisions import Judge, result_of
from conclave.system.access.holders import Holder, entity_holder
from conclave.system.access.paths import resolve
from conclave.system.access.people import display_name
from conclave.system.access.policies.explain import Explanation
from conclave.system.access.reader import PIECE, Reader

LINES_MAX: Final = 10_000
"""Limit of the lines in a compared document."""
COMPARISONS_MAX: Final = 1_000_000
"""Limit of the work on a difference, in pairs of equal lines: about 0.1 seconds."""
_RESULTS: Final = {"deny": "denied", "approval": "needs approval", "conditional": "depends on its fields"}


async def dry_run(node: LocalNode, ctx: RequestContext, name: str, text: str, since: str) -> dict[str, Any]:
    """Return the answer of `sys/policies/dry-run`, for a client that may read the policy.

    Args:
        text: the new document of the policy `name`.
        since: from when the audit log is searched; empty if it is not searched.
    """
    try:
        query = query_of(path="", since=since, operation="", denied=False, limit=ROWS_MAX, now_ns=ctx.view.wall_ns)
    except ValueError as error:
        raise InvalidRequest(str(error)) from None
    document = await ctx.in_thread(partial(read_document, text))
    policy = policy_of(name, document.text, document.rules)
    stored = PolicyStore.of(ctx.view).read(name)
    reader = await Reader.open(ctx)
    before = stored.text.splitlines() if stored else []
    after = document.text.splitlines()
    if max(len(before), len(after)) > LINES_MAX:
        reader.note(f"The difference is not shown for a document with more than {LINES_MAX} lines.")
        before = after = []
    stored_policy = stored.parsed if stored else Policy(name, ())
    changed = await ctx.in_thread(partial(_changed_rules, stored_policy, policy))
    answer = {
        "name": name,
        "exists": stored is not None,
        "difference": await ctx.in_thread(partial(_difference, name, before, after)),
        "changes": await changes(reader, policy, changed) if changed else [],
        "denied_requests": await _denied(node, reader, policy, changed, query) if since else None,
    }
    checked = [f"Looked for requests since {to_second(query.since_ns)}, by tokens with this policy."] if since else []
    return {**reader.remarks, "checked": checked, **answer}


def _difference(name: str, before: list[str], after: list[str]) -> str:
    return "\n".join(unified_diff(_Lines(before, after), after, f"{name} (stored)", f"{name} (new)", lineterm=""))


class _Lines(list[str]):
    """The old lines of a difference, with a limit on the work of `difflib`, which can be cubic.

    `difflib` takes each line by its index, and visits all equal lines of the other text; `b2j` is its index of those. So
    `__getitem__` can count the work. Beyond the limit, it returns a newline, which equals no line. The rest of the text is
    then shown as replaced.
    """

    def __init__(self, lines: list[str], others: list[str]) -> None:
        super().__init__(lines)
        self._matches: dict[str, list[int]] = vars(SequenceMatcher(b=others))["b2j"]
        self._comparisons_left = COMPARISONS_MAX

    @override
    def __getitem__(self, index: Any) -> Any:
        found = super().__getitem__(index)
        if isinstance(index, slice):  # for the output
            return found
        self._comparisons_left -= 5 + len(self._matches.get(found, ()))  # This call takes as long as five pairs.
        return found if self._comparisons_left > 0 else "\n"


def _changed_rules(old: Policy, new: Policy) -> list[Rule]:
    """Return the rules that only one of the policies has. A rule that has just moved to another line is the same."""

    def key_of(policy: Policy, rule: Rule) -> tuple[bytes, bool]:
        # A grant's rule hides no wider rule, while a written one does. So the two differ even if they have the same content.
        is_of_grant = policy.grant is not None and rule in policy.grant.rules
        return json.encode(structs.replace(rule, line=0), order="deterministic"), is_of_grant

    before = {key_of(old, rule): rule for rule in old.all_rules}
    after = {key_of(new, rule): rule for rule in new.all_rules}
    return [rule for key, rule in (before | after).items() if (key in before) != (key in after)]


async def _denied(
    node: LocalNode, reader: Reader, policy: Policy, changed: list[Rule], query: Query
) -> list[dict[str, Any]]:
    """Return the logged requests that the stored document does not deny, and that the new one stops or may stop."""
    query = structs.replace(query, policy=policy.name, grouping=Grouping.REQUESTS)
    found = await search_cluster(node, reader.ctx, query)
    for sentence in found.incomplete:
        reader.note(sentence)
    here = reader.view.namespace
    changed_paths = {rule.path for rule in changed}
    denied = []
    async for row in cooperatively(found.rows, PIECE):
        if row.token_namespace_id != here.id:  # The token has another namespace's policy of the same name.
            continue
        request = resolve(reader.ctx, (row.namespace + row.path).removeprefix(here.path), row.operation)
        needs_no_token = request.declaration and not request.declaration.authenticated
        # With a `correction`, `resolve` has rewritten the path for kv version 2, so it is no longer the logged one.
        if request.correction or needs_no_token:
            continue
        holder = await _holder_of(reader, row)
        before = Judge(reader, request).decide(holder)
        after = Judge(reader, request, replaced={policy.name: policy}).decide(holder)
        old_result = result_of(before)
        new_result = result_of(after)
        # A result is "allow", "approval", "conditional" or "deny". The search does not return a request's fields. So a result
        # is *doubtful* if a changed rule takes part in the decision, and the deciding rules have conditions on fields.
        #
        #   old result   new result               reported
        #   "deny"       any                      never
        #   any other    "allow", or the same     only if doubtful; "allow" is then shown as "depends on its fields"
        #   any other    another, not "allow"     always
        has_changed_rule = any(rule.path in changed_paths for rule in (*before.deciding, *after.deciding))
        is_doubtful = has_changed_rule and _has_conditions(reader, policy, after)
        may_be_stopped = is_doubtful or new_result not in ("allow", old_result)
        if old_result != "deny" and may_be_stopped:
            denied.append(
                {
                    "who": holder.name,
                    "operation": row.operation,
                    "path": request.path,
                    "count": row.count,
                    "time": rfc3339(row.time_ns),
                    "result": _RESULTS.get(new_result, _RESULTS["conditional"]),
                }
            )
    return denied


def _has_conditions(reader: Reader, policy: Policy, found: Explanation) -> bool:
    """Tell whether a deciding rule restricts fields or wrapping, which the audit search does not return."""
    for deciding in found.deciding:
        source = policy if deciding.policy == policy.name else reader.policy(deciding.policy)
        if not source:
            continue
        for rule in source.rules:
            # An approval (`control_group`) is a condition, too, but does not count here: it has a result of its own.
            if rule.path == deciding.path and not structs.replace(rule, control_group=None).is_plain:
                return True
    return False


async def _holder_of(reader: Reader, row: Row) -> Holder:
    """Return the client of a request with the policies that it had, and today's grants and values for templates."""
    assigned = tuple((each, "token") for each in row.policies)  # pairs of a policy's name and its source
    entity = reader.entity(row.entity_id)
    if entity is None:
        return Holder(reader, kind="token", name=row.name, path="", assigned=assigned)
    today = await entity_holder(reader, entity, display_name(reader.view, entity))
    grants = tuple((name, source) for name, source in today.assigned if reader.grants.get(name))
    return structs.replace(today, assigned=assigned + grants)
