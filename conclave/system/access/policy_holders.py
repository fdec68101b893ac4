"""Answers who has a policy, for `sys/access/policy`.

A *holder* is anything that has policies: a login (a user or a role of an auth method), an entity, a group, a token role or
a token (`holders.py`). Holders keep a policy's name after the policy is deleted, so the policy need not exist.

The `Reader` reads only what the asking client may see, and collects remarks about what the answer leaves out (`reader.py`).
"""

from collections import Counter
from collections.abc import AsyncIterator
from typing import Any, Final

from conclave.sdk.errors import InvalidRequest
from conclave.system.access.holders import Holder, holders
from conclave.system.access.reader import Reader

HOLDERS_MAX: Final = 10_000
"""Limit of the holders in a response. The summary counts all."""


async def usage(reader: Reader, name: str) -> dict[str, Any]:
    """Return the answer of `sys/access/policy`.

    Raises:
        InvalidRequest: nothing has this name, so it may be misspelt.
    """
    counts: Counter[str] = Counter()
    rows: list[dict[str, Any]] = []
    async for holder in holders_with(reader, name):
        # Tokens that differ only in their accessors form one holder, but each of them is counted.
        counts[holder.kind] += len(holder.accessors) or 1
        if len(rows) < HOLDERS_MAX:
            rows.append(described(holder) | {"path": holder.path, "sources": holder.policies[name]})
        else:
            reader.note(f"Only the first {HOLDERS_MAX} holders are shown.")
    # If the answer is incomplete, the name may be in a record that the client cannot see, so it is no error.
    if not rows and reader.policy(name) is None and not reader.incomplete:
        raise InvalidRequest(f'there is no policy "{name}", and nothing names it')
    rows.sort(key=lambda row: (row["kind"], row["name"]))
    return {**reader.remarks, "name": name, "summary": _summary(counts), "holders": rows}


async def holders_with(reader: Reader, name: str) -> AsyncIterator[Holder]:
    """Yield the holders of a policy, also through groups."""
    async for holder in holders(reader):
        if any(policy == name for policy, _source in holder.assigned):
            if holder.caveat:  # a limit of what is known about this holder, which the answer then mentions
                reader.caveat(holder.caveat)
            yield holder


def described(holder: Holder) -> dict[str, Any]:
    """Return the fields that name a holder."""
    return {"kind": holder.kind, "name": holder.name, "login": holder.login.spelling if holder.login else ""}


def _summary(counts: Counter[str]) -> str:
    if not counts:
        return ""
    phrases = [_counted(kind, count) for kind, count in sorted(counts.items())]
    if len(phrases) == 1:
        return f"Used by {phrases[0]}."
    return f"Used by {', '.join(phrases[:-1])} and {phrases[-1]}."


def _counted(kind: str, count: int) -> str:
    if count == 1:
        return f"1 {kind}"
    plural = "entities" if kind == "entity" else f"{kind}s"
    return f"{count} {plural}"
