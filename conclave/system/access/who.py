"""The response of `sys/access/who`: everybody who can make a request, and through which policies."""

from heapq import heappop, heappush
from typing import Any, Final

from msgspec import Raw

from conclave.core.policy.explain import Explanation
from conclave.core.request.outcomes import json_text
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.names import ROOT
from conclave.system.access.decisions import Judge, result_of
from conclave.system.access.holders import Holder, holders
from conclave.system.access.paths import Resolved
from conclave.system.access.reader import Reader

_ORDER: Final = ("user", "role", "token", "entity", "token role", "auth method", "directory group", "group")
_SORTED_AT_ONCE: Final = 1024


async def who_can(reader: Reader, request: Resolved, limit: int) -> Raw:
    """Return the data of the response; a limit of 0 is none."""
    rows: list[bytes] = []  # Encoding all at the end would be one long step.
    order: list[tuple[str, int]] = []  # a heap, which sorts in steps
    async for there in (await reader.at(request.view)).upwards():
        judge = Judge(there, request)
        async for holder in holders(there):
            found = judge.decide(holder)
            if holder.caveat and _may_grant(judge, holder, request):
                reader.caveat(holder.caveat)
            if result_of(found) != "deny":
                key = f"{_ORDER.index(holder.kind)}{holder.name}\0{there.view.namespace.path}\0{holder.path}"
                heappush(order, (key, len(rows)))
                rows.append(json_text(_row(holder, found)))
    count = min(limit or len(rows), len(rows))
    if count < len(rows):
        reader.note(f"Only the first {count} of {len(rows)} holders are shown.")
    text = bytearray(b'{"holders":[')
    async for position in cooperatively(range(count), _SORTED_AT_ONCE):
        text += b"," * bool(position) + rows[heappop(order)[1]]
    others = {**reader.remarks, "path": request.path, "operation": request.operation.value}
    text += b"]," + json_text(others).removeprefix(b"{")
    return Raw(text)


def _may_grant(judge: Judge, holder: Holder, request: Resolved) -> bool:
    """Whether one of its rules could allow the request, with other values for templates or without other policies."""
    rules = (rule for policy in judge.policies_of(holder) for rule in judge.narrowed(policy).rules)
    return not holder.is_disabled and any(request.operation.value in rule.capabilities for rule in rules)


def _row(holder: Holder, found: Explanation) -> dict[str, Any]:
    deciding, login = {ROOT, *(rule.policy for rule in found.deciding)}, holder.login
    return {
        "name": holder.name,
        "kind": holder.kind,
        "login": login.spelling if login and login.kind != "auth method" else "",
        "namespace": holder.reader.view.namespace.path,
        "path": holder.path,
        "entity_id": holder.entity.id if holder.entity else "",
        "access": result_of(found),
        "through": [{"policy": name, "sources": each} for name, each in holder.policies.items() if name in deciding],
        "accessors": list(holder.accessors),
    }
