"""The response of `sys/access/grants`. A policy counts as a grant only while it is assigned."""

from collections.abc import AsyncIterator, Iterable, Iterator
from typing import Any

from conclave.core.policy.store import PolicyStore
from conclave.formats.timestamps import rfc3339
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.errors import InvalidRequest
from conclave.system.access.grants.documents import grant_in
from conclave.system.access.grants.levels import checked_path, doubt_about, object_at
from conclave.system.access.holders import carries_grants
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
        for row in _grants(reader, (name for name, _ in login.grants), path):
            yield {"kind": "role", "name": login.name, "subject": login.path, "login": login.spelling} | row
    async for group_id in reader.ids("group", "groups"):
        head = groups.head(group_id)
        rows = list(_grants(reader, head.policies, path)) if head and carries_grants(head) else []
        group = groups.find(group_id) if rows and reader.may("groups", f"identity/group/id/{group_id}") else None
        for member in await reader.groups(group.member_group_ids) if group else ():
            for row in rows if group and member.id in group.member_group_ids else ():
                yield {"kind": "group", "name": member.name, "subject": member.name, "login": ""} | row
        for entity in filter(None, map(reader.entity, group.member_entity_ids if group else ())):
            person = person_of(reader, logins, entity)
            usable = ", ".join(each.spelling for each in person.logins if each.is_usable)
            remark = "disabled" if entity.is_disabled else "" if usable else "has no login"
            for row in rows:
                about = {"kind": "person", "name": person.name, "subject": entity.id, "login": usable}
                yield about | row | {"remark": row["remark"] or remark}


def _grants(reader: Reader, policies: Iterable[str], path: str) -> Iterator[dict[str, Any]]:
    for grant in filter(None, map(grant_in, map(PolicyStore.of(reader.view).read, policies))):
        if (not path or grant.is_near(path)) and (policy := reader.policy(grant.name)):
            end_ns, header = policy.expires_ns, grant.header
            yield {
                "level": header.level,
                "path": header.path,
                "approval": header.approval,
                "expire_time": rfc3339(reader.ctx.to_wall(end_ns, reader.ctx.now_ns)) if end_ns else None,
                "granted_by": header.by,
                "policy": grant.name,
                "remark": "edited by hand" if grant.is_edited else "",
            }
