"""What a blocked person may still hold: the tokens that they created, and what the audit logs say that they got.

When a person leaves, `system/access/leaving.py` blocks them. But they may have kept a secret that they have read. So this
module searches the audit logs for their requests, each result of which is a `Row`. `mounts.py` then decides for each mount
which of those credentials still work, and each becomes a `Left`, a row of the response.

The `Reader` (`system/access/reader.py`) shows only the records that the client may read. `reader.note` adds a warning to the
response that says what the answer lacks.
"""

from collections import defaultdict
from collections.abc import AsyncIterator
from typing import Final

from msgspec import structs

from conclave.audit_logs.search.periods import to_second
from conclave.audit_logs.search.query import ROWS_MAX, Grouping, Query, Row
from conclave.core.context.targets import located
from conclave.core.local_node import LocalNode
from conclave.sdk.cooperative import cooperatively
from conclave.system.access.audit_search.members import search_cluster
from conclave.system.access.exposure.mounts import Exposure, Left, without_mount
from conclave.system.access.people import Person, command_in, tokens_of
from conclave.system.access.reader import PIECE, Reader
from conclave.system.access.revocation import login_token
from conclave.tasks import together

SEARCH_SECONDS_MAX: Final = 25
"""Vault's clients give up after a minute."""
NAMED_PATHS_MAX: Final = 10
"""The most paths that one warning lists."""
_CHECKED: Final = (
    "Checked in the audit logs {}: kv secrets, static roles, leases, tokens, secret ids, role ids, certificates, "
    "keys or seeds that they exported or imported, and credentials that they entered for users and mounts."
)
_LIMITS: Final = (
    "Not covered: copies of a value at other paths; what others gave them; "
    "roles, aliases and policies that they wrote; "
    "what they did with a secret id, a root token or key shares; and engines of plugins."
)
_NAMING: Final = "A kv secret stays listed until you name its path in -replaced: only you know which values are secret."


async def refreshed(node: LocalNode, reader: Reader) -> Reader:
    """Return a reader of the same namespace on the present state, which includes this request's earlier writes."""
    return await reader.at(node.reading().above(reader.view.namespace.id))


async def remaining(
    node: LocalNode, reader: Reader, person: Person, replaced: list[str]
) -> tuple[list[Left], list[str]]:
    """Return what is still valid or unchanged, and sentences about what was checked.

    Args:
        replaced: the paths of rows that the client has dealt with; see `Left.needs_naming`. A last "*" matches any rest.
    """
    if person.entity is None:
        return [], ["They have no entity that your token may read, so the audit logs were not searched."]
    if not person.logins:
        reader.note("This entity has no login, so none is blocked. The person may log in under another name.")
    rows, checked = await _search(node, reader, person)
    reader = await refreshed(node, reader)
    left = [each async for each in _orphans(reader, person)]
    if left or any(row.path == "auth/token/create-orphan" for row in rows):
        reader.note("This leaves out what their orphan tokens read. Count all that their policies allow as known.")
    exposed, has_omissions = await _without_replaced(reader, _exposed(reader, person, rows), replaced)
    left += exposed
    if has_omissions:
        checked.append("The rows that you named as replaced are left out.")
    if any(each.kind == "secret" and each.needs_naming for each in left):
        checked.append(_NAMING)
    return list(dict.fromkeys(left)), checked


async def _without_replaced(
    reader: Reader, exposed: AsyncIterator[Left], replaced: list[str]
) -> tuple[list[Left], bool]:
    """Return the rows that the client has not named as replaced, and whether any is left out.

    Warn if the client has named a path whose value has not changed.
    """
    paths = set(replaced)
    folders = tuple(each[:-1] for each in replaced if each.endswith("*"))
    kept = []
    omitted = []
    async for each in exposed:
        is_named = each.path in paths or each.path.startswith(folders)
        if each.needs_naming and is_named:
            omitted.append(each)
        else:
            kept.append(each)
    unchanged = [each.path for each in omitted if each.is_unchanged]
    if unchanged:
        reader.note(f"Named as replaced, but unchanged: {_some_of(unchanged)}.")
    return kept, bool(omitted)


def _some_of(paths: list[str]) -> str:
    text = ", ".join(sorted(paths)[:NAMED_PATHS_MAX])
    if len(paths) > NAMED_PATHS_MAX:
        text += f", and {len(paths) - NAMED_PATHS_MAX} more"
    return text


async def _search(node: LocalNode, reader: Reader, person: Person) -> tuple[list[Row], list[str]]:
    """Return what a person got, and what the search has covered."""
    query = Query(who=tuple(sorted(person.entity_ids)), limit=ROWS_MAX)
    seconds = min(SEARCH_SECONDS_MAX, reader.ctx.request.seconds_max / 3)
    queries = (structs.replace(query, grouping=each) for each in (Grouping.READS, Grouping.CREATED))
    reads, created = await together(search_cluster(node, reader.ctx, each, seconds) for each in queries)
    for sentence in reads.incomplete + created.incomplete:
        reader.note(sentence)
    # `first_ns` is the time of the logs' oldest record, or 0. If no record could be read, claim no checked period.
    if reads.incomplete and not (reads.first_ns or reads.rows):
        return created.rows, [_LIMITS]
    start = to_second(reads.first_ns) if reads.first_ns else "their start"
    period = f"from {start} to {to_second(reader.view.wall_ns)}"
    return reads.rows + created.rows, [_CHECKED.format(period), _LIMITS]


async def _exposed(reader: Reader, person: Person, rows: list[Row]) -> AsyncIterator[Left]:
    """Yield what remains of the audit logs' rows. A row whose mount is gone cannot be checked, and is judged by its path."""
    own_logins = {(each.mount.accessor, each.name.lower()) for each in person.logins}
    readers = {each.view.namespace.id: each async for each in reader.downwards()}
    by_mount = defaultdict[tuple[str, str], list[Row]](list)  # by the namespace's id and the mount's path
    paths_without_mount: set[str] = set()
    async for row in cooperatively(rows, PIECE):
        view, location = located(reader.view.root, row.namespace + row.path)
        if view.namespace.id not in readers:
            continue
        present = location.mount
        # Another mount may have taken the path since. A row without a type or an accessor fits any mount.
        if present and row.mount_type in ("", present.type) and row.mount_accessor in ("", present.accessor):
            by_mount[view.namespace.id, present.path].append(row)
            continue
        unchecked = without_mount(row)
        if unchecked and unchecked.path not in paths_without_mount:
            paths_without_mount.add(unchecked.path)
            yield unchecked
    for (namespace_id, path), found in sorted(by_mount.items()):
        there = readers[namespace_id]
        if mount := there.view.router.locate(path).mount:
            await there.view.load_engines([mount])
            async for each in Exposure(there, mount, own_logins).left(found):
                yield each


async def _orphans(reader: Reader, person: Person) -> AsyncIterator[Left]:
    """Yield the tokens that the person has created, but that are not revoked together with the person's own tokens.

    An application may depend on them, so they are only listed.
    """
    async for token in tokens_of(reader, person):
        if login_token(reader.view, token, person.entity_ids) is None:
            view = reader.view.above(token.namespace_id)
            detail = f"{token.display_name}, with the policies {', '.join(token.policies)}"
            command = command_in(view, "token revoke", "-accessor", token.accessor)
            yield Left("token", view.namespace.path + token.path, detail, command)
