"""The response of `sys/access/grants`. A policy counts as a grant only while it is assigned."""

from collections.abc import AsyncIterator, Iterable
from contextlib import suppress
from itertools import product
from typing import Any

from conclave.core.context.targets import located
from conclave.core.policy.rules import Policy
from conclave.core.policy.store import PolicyStore
from conclave.formats.timestamps import rfc3339
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.errors import InvalidRequest
from conclave.system.access.grants.documents import Header, grant_in
from conclave.system.access.grants.levels import checked_path, doubt_about, object_at
from conclave.system.access.holders import GRANTS_OF, carries_grants
from conclave.system.access.logins import Logins
from conclave.system.access.people import person_of
from conclave.system.access.reader import PIECE, Reader


async def listed(reader: Reader, path: str) -> dict[str, Any]:
    """Return all grants, or those at a path, above it and below it."""
    path, levels = checked_path(path) if path.strip() else "", []
    rows = [each async for each in _rows(reader, path)]
    try:
        if path:
            levels = list((found := await object_at(reader, path)).kind.levels)
            if doubt := await doubt_about(reader, found):
                reader.caveat(doubt)
    except InvalidRequest as error:
        if not rows:
            reader.note(f"{' '.join(error.messages).rstrip('.')}.")
    rows.sort(key=lambda row: (row["path"], row["kind"], row["name"], row["level"]))
    return {**reader.remarks, "grants": rows, "levels": levels}


async def _rows(reader: Reader, path: str) -> AsyncIterator[dict[str, Any]]:
    logins, groups = await Logins.read(reader), reader.identities.groups
    async for login in cooperatively(logins, PIECE):
        async for row in _grants(reader, (name for name, _ in login.grants), path):
            yield {"kind": "role", "name": login.name, "subject": login.path, "login": login.spelling} | row
    async for group_id in reader.ids("group", "groups"):
        head = groups.head(group_id)
        rows = [each async for each in _grants(reader, head.policies, path)] if head and carries_grants(head) else []
        if not (rows and reader.may("groups", f"identity/group/id/{group_id}") and (group := groups.find(group_id))):
            continue
        entity_ids, group_ids = group.member_entity_ids, group.member_group_ids
        members = [("group", it.name, it.name, "", "") for it in await reader.groups(group_ids) if it.id in group_ids]
        for entity in filter(None, map(reader.entity, entity_ids)):
            person = person_of(reader, logins, entity)
            kind = "application" if {each.kind for each in person.logins} == {"role"} else "person"
            usable = ", ".join(each.spelling for each in person.logins if each.is_usable)
            remark = "disabled" if entity.is_disabled else "" if usable else "has no login; its tokens keep this"
            members.append((kind, person.name, entity.id, usable, remark))
        if not any([*map(reader.identities.resolve_entity, entity_ids), *map(groups.head, group_ids)]):
            members = [
                (
                    "",
                    (group.metadata or {})[GRANTS_OF],
                    "",
                    "",
                    f"the member of {group.name} was deleted; delete that group and its policies",
                )
            ]
        for (kind, name, subject, usable, remark), row in product(members, rows):
            about = {"kind": kind, "name": name, "subject": subject, "login": usable}
            yield about | row | {"remark": "; ".join(filter(None, (row["remark"], remark)))}


async def _grants(reader: Reader, policies: Iterable[str], path: str) -> AsyncIterator[dict[str, Any]]:
    async for grant in cooperatively(map(grant_in, map(PolicyStore.of(reader.view).read, policies)), PIECE):
        if grant and (not path or grant.is_near(path)) and (policy := reader.policy(grant.name)):
            end_ns, header = policy.expires_ns, grant.header
            yield {
                "level": header.level,
                "path": header.path,
                "approval": header.approval,
                "expire_time": rfc3339(reader.ctx.to_wall(end_ns, reader.ctx.now_ns)) if end_ns else None,
                "granted_by": header.by,
                "policy": grant.name,
                "remark": "edited by hand" if grant.is_edited else await _remark(reader, header, policy),
            }


async def _remark(reader: Reader, header: Header, policy: Policy) -> str:
    """Return how a grant differs from what its header says. An approval can leave out any rule of its level."""
    rules = []
    with suppress(InvalidRequest):
        if located(reader.view, header.path)[1].mount:  # Otherwise `object_at` would search for a similar name.
            rules = (await object_at(reader, header.path)).rules(header.level)
    if not policy.rules or policy.rules[0].path not in {each.path for each in rules}:
        return "its engine is gone, or needs other rules"
    if not header.approval:
        return ""
    if not reader.identities.groups.has_name(header.approval):
        return "nobody can approve, because no group has that name"
    given = {each.path: each.capabilities for each in policy.rules}
    left_out = sorted({name for each in rules for name in each.capabilities.difference(given.get(each.path, ()))})
    return f"leaves out {', '.join(left_out)}; another rule can give that without an approval" * bool(left_out)
