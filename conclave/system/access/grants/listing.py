"""The response of `sys/access/grants`. Its cost follows the grants near the path, or those of the subject.

A *grant* gives its *subject*, which is an entity, a group or a role, a *level* of access such as "read" to the object at a
path (`core/grants/records.py`). A `Held` is a grant that is in force. A `Reader` reads records with the client's permissions,
and collects remarks on what the response leaves out (`system/access/reader.py`).

A *former* grant is one that release 0.6.0 has stored as a policy. A role assigns it, or a group called its *carrier*
(`core/grants/former.py`).
"""

from collections.abc import AsyncIterator, Iterable
from typing import Any, Final

from conclave.core.context.targets import located
from conclave.core.grants import former
from conclave.core.grants.records import Grant, Subject, SubjectKind
from conclave.core.grants.store import DELETED_GROUP, ROLE_DIRECTORIES
from conclave.core.identity.entities import Entity
from conclave.core.policy.store import PolicyStore
from conclave.core.state.view import StateView
from conclave.formats.timestamps import rfc3339
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import Operation
from conclave.sdk.errors import InvalidRequest
from conclave.system.access.grants.held import Held, former_held, held_by, in_force
from conclave.system.access.grants.levels import checked_path, doubt_about, object_at
from conclave.system.access.grants.subjects import find_grantee
from conclave.system.access.people import read_person
from conclave.system.access.reader import PIECE, Reader

_ROWS_AT_ONCE: Final = 8


async def listed(reader: Reader, path: str, name: str, group: str, limit: int) -> dict[str, Any]:
    """Return the data of the response: all grants, unless arguments narrow them.

    Args:
        path: only the grants at this path, above it and below it.
        name, group: only the grants of the subject that one of these names.
        limit: the most rows; 0 for no limit.
    """
    path = checked_path(path) if path.strip() else ""
    if name.strip() or group.strip():
        found = held_by(reader.view, (await find_grantee(reader, name, group)).subjects(reader.ctx))
    else:
        found = [each async for each in _stored(reader, path)]
    near = [each for each in found if _is_near(each.path, path)]
    # This order decides which grants fit into the limit: first those at the path, then those that it inherits from above, and
    # last those below. A grant's name starts with that of its subject.
    near.sort(key=lambda each: (each.path != path, each.path, each.grant.name))
    rows: list[dict[str, Any]] = []
    has_more = False
    async for each in cooperatively(near, _ROWS_AT_ONCE):
        if row := await _row(reader, each):
            has_more = limit > 0 and len(rows) == limit
            if has_more:
                break
            rows.append(row)
    rows.sort(key=lambda row: (row["path"], row["kind"], row["name"], row["level"]))
    levels = await _levels(reader, path, has_grants=bool(rows))
    return {**reader.remarks, "grants": rows, "levels": levels, "truncated": has_more}


async def _levels(reader: Reader, path: str, *, has_grants: bool) -> list[str]:
    """Return the levels that can be granted at a path, and note if the path may be a mistake."""
    levels: list[str] = []
    try:
        if path:
            found = await object_at(reader, path)
            levels = list(found.kind.levels)
            if doubt := await doubt_about(reader, found):
                reader.caveat(doubt)
    except InvalidRequest as error:
        # The path names nothing that can be granted. That is worth a note only if it explains an empty list.
        if not has_grants:
            text = " ".join(error.messages)
            reader.note(text if text.endswith((".", "?")) else f"{text}.")
    return levels


def _is_near(granted: str, asked: str) -> bool:
    """Tell whether a grant is at a path, below it, or at a folder above it. An empty path is above all."""
    folder = asked.rstrip("/") + "/"
    is_above = granted.endswith("/") and folder.startswith(granted)
    return not asked or is_above or f"{granted}/".startswith(folder)


async def _stored(reader: Reader, path: str) -> AsyncIterator[Held]:
    # Yields the grants that may be near a path, in both stored forms. For a path outside any mount, all records are read.
    grants = reader.grants
    _, location = located(reader.view, path)
    records: Iterable[Grant | None]
    if location.mount:
        records = grants.near(location.mount.uuid, location.relative_path)
    else:
        records = map(grants.get, grants.names())
    async for record in cooperatively(records, PIECE):
        if record:
            for each in in_force(grants, [record]):
                yield each
    async for name, subject in cooperatively(await _former_subjects(reader.view, path), _ROWS_AT_ONCE):
        held = former_held(reader.view, name, subject) if subject else None
        if held:
            yield held


async def _former_subjects(view: StateView, path: str) -> list[tuple[str, Subject | None]]:
    """Return the name of each former grant near a path, with its subject.

    The *header* of such a policy describes the grant. The subject is the role that the header names, or the subject of a
    group that carries the grant.
    """
    headers = {name: each for name, each in former.headers(view).items() if _is_near(each.path, path)}
    if not headers:
        return []
    subjects = [(name, former.role_of(view, each)) for name, each in headers.items() if each.role]
    async for carrier in cooperatively(former.carriers(view), PIECE):
        if carrier:
            subjects += [(name, former.subject_of(carrier)) for name in carrier.policies if name in headers]
    return subjects


async def _row(reader: Reader, held: Held) -> dict[str, Any] | None:
    """Return the row of a grant; None if it or its subject is hidden from the client."""
    grant = held.grant
    if not reader.may("policies", f"sys/policies/acl/{grant.name}"):
        return None
    about = await _about(reader, grant.subject)
    if about is None:
        return None
    # A grant that `only_binds` has ended: it gives no access, but its demand for an approval still applies.
    if grant.only_binds and _is_deleted(reader, grant.subject, about):
        return None
    if held.is_former and _has_left_role(reader, grant.subject, grant.name):
        return None
    approval = reader.grants.approvers_of(grant)
    end_ns = reader.grants.end_ns(grant)
    remarks = [about.pop("remark")]
    if grant.only_binds:
        remarks.append("has ended; only its approval applies")
    if approval == DELETED_GROUP:
        remarks.append("nobody can approve")
    if held.is_former and _is_edited(reader, grant.name):
        remarks.append("edited by hand")
    return about | {
        "level": grant.level,
        "path": held.path,
        "approval": approval,
        "expire_time": rfc3339(reader.ctx.to_wall(end_ns, reader.ctx.now_ns)) if end_ns else None,
        "granted_by": grant.granted_by,
        "policy": grant.name,
        "remark": "; ".join(filter(None, remarks)),
    }


def _is_edited(reader: Reader, name: str) -> bool:
    stored = PolicyStore.of(reader.view).read(name)
    return stored is not None and former.is_edited(stored.text)


def _has_left_role(reader: Reader, subject: Subject, name: str) -> bool:
    """Tell whether a former grant is missing from its role's policies, as after a run of Terraform."""
    mount = reader.view.router.by_uuid.get(subject.mount_uuid)
    if mount is None:
        return False
    role = reader.inner_read(mount, ROLE_DIRECTORIES[mount.type] + subject.role_name, Operation.READ).data()
    return name not in (role or {}).get("token_policies", ())


def _is_deleted(reader: Reader, subject: Subject, about: dict[str, Any]) -> bool:
    if subject.kind is SubjectKind.ROLE:  # After a role's deletion, its name has another id.
        return subject.id != reader.grants.role_id(subject.mount_uuid, subject.role_name)
    # An entity without a usable login counts as deleted.
    return subject.kind is SubjectKind.ENTITY and not about["login"]


async def _about(reader: Reader, subject: Subject) -> dict[str, Any] | None:
    """Return the fields of a row that name a subject; None if the subject is missing, or hidden from the client.

    The field "subject" is the text by which `sys/access/remove` finds the subject.
    """
    match subject.kind:
        case SubjectKind.GROUP:
            group = reader.identities.groups.head(subject.id)
            if group and reader.may("groups", f"identity/group/id/{group.id}"):
                return _fields("group", name=group.name, subject=group.name)
        case SubjectKind.ROLE:
            if mount := reader.view.router.by_uuid.get(subject.mount_uuid):
                path = mount.path + ROLE_DIRECTORIES[mount.type] + subject.role_name
                if reader.may("users and roles", path):
                    login = mount.table_path + subject.role_name
                    return _fields("role", name=subject.role_name, subject=path, login=login)
        case SubjectKind.ENTITY:
            if entity := reader.entity(subject.id):
                return await _about_entity(reader, entity)
    return None


async def _about_entity(reader: Reader, entity: Entity) -> dict[str, Any]:
    person = await read_person(reader, entity)
    has_only_roles = {each.kind for each in person.logins} == {"role"}
    kind = "application" if has_only_roles else "person"
    usable = ", ".join(each.spelling for each in person.logins if each.is_usable)
    remark = ""
    if entity.is_disabled:
        remark = "disabled"
    elif not usable:
        remark = "has no login; its tokens keep this"
    return _fields(kind, name=person.name, subject=entity.id, login=usable, remark=remark)


def _fields(kind: str, name: str, subject: str, login: str = "", remark: str = "") -> dict[str, Any]:
    return {"kind": kind, "name": name, "subject": subject, "login": login, "remark": remark}
