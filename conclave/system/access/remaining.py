"""What a blocked person may still hold: the tokens that they created, and what the audit logs say that they got."""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator
from typing import Final

from msgspec import structs

from conclave.core.audit.search.query import ROWS_MAX, Grouping, Query, Row
from conclave.core.context.targets import located
from conclave.core.local_node import LocalNode
from conclave.sdk.cooperative import cooperatively
from conclave.system.access.exposure import Exposure, Left
from conclave.system.access.people import Person, command_in, tokens_of
from conclave.system.access.reader import PIECE, Reader
from conclave.system.access.revocation import login_token
from conclave.system.audit_search.members import search_cluster

SEARCH_SECONDS_MAX: Final = 25
"""A second search gets half as much. Vault's clients give up after a minute."""


async def refreshed(node: LocalNode, reader: Reader) -> Reader:
    """Return a reader that sees the steps so far."""
    return await reader.at(node.reading().above(reader.view.namespace.id))


async def remaining(node: LocalNode, reader: Reader, person: Person) -> list[Left]:
    """Return what is still valid or unchanged."""
    if person.entity is None:
        return []
    if not person.logins:
        reader.note("This entity has no login, so none is blocked. The person may log in under another name.")
    rows, written = await _search(node, reader, person)
    reader = await refreshed(node, reader)
    readers = {each.view.namespace.id: each async for each in reader.downwards()}
    left = [each async for each in _orphans(reader, person)]
    if left or any(row.path == "auth/token/create-orphan" for row in rows):
        reader.note("This leaves out what their orphan tokens read. Count all that their policies allow as known.")
    by_mount = defaultdict[tuple[str, str], list[Row]](list)
    async for row in cooperatively(rows, PIECE):
        view, location = located(reader.view.root, row.namespace + row.path)
        if location.mount is None:
            reader.note("They used mounts that are moved, removed or sealed now. See `conclave audit search -who`.")
        elif view.namespace.id in readers:
            by_mount[view.namespace.id, location.mount.path].append(row)
    for (namespace_id, path), found in sorted(by_mount.items()):
        there = readers[namespace_id]
        if mount := there.view.router.locate(path).mount:
            await there.view.load_engines([mount])
            left += [each async for each in Exposure(there, mount, written).left(found)]
    return list(dict.fromkeys(left))


async def _search(node: LocalNode, reader: Reader, person: Person) -> tuple[list[Row], dict[str, int]]:
    """Return what a person got, and the times of the last writes to those secrets that store no time."""
    who, written = tuple(sorted(person.entity_ids)), dict[str, int]()
    seconds = min(SEARCH_SECONDS_MAX, reader.ctx.request.seconds_max / 3)

    async def found(query: Query, seconds: float) -> list[Row]:
        result = await search_cluster(node, reader.ctx, structs.replace(query, limit=ROWS_MAX), seconds)
        for sentence in result.incomplete:
            reader.note(sentence)
        return result.rows

    searches = (found(Query(who=who, grouping=each), seconds) for each in (Grouping.READS, Grouping.CREATED))
    reads, created = await asyncio.gather(*searches)
    if paths := [row.namespace + row.path async for row in cooperatively(reads, PIECE) if _is_v1(reader, row)]:
        query = Query(paths=tuple(paths), operations=("create", "update"), grouping=Grouping.REQUESTS)
        writes = reversed(await found(query, seconds / 2))
        written = {row.namespace + row.path: row.time_ns for row in writes if row.entity_id not in who}
    return reads + created, written


def _is_v1(reader: Reader, row: Row) -> bool:
    mount = located(reader.view.root, row.namespace + row.path)[1].mount
    return mount is not None and mount.engine_key == "kv"


async def _orphans(reader: Reader, person: Person) -> AsyncIterator[Left]:
    """Yield the tokens that do not end with the person's. An application may depend on them, so they are only listed."""
    async for token in tokens_of(reader, person):
        if login_token(reader.view, token, person.entity_ids) is None:
            view = reader.view.above(token.namespace_id)
            detail = f"{token.display_name}, with the policies {', '.join(token.policies)}"
            command = command_in(view, "token revoke", "-accessor", token.accessor)
            yield Left("token", view.namespace.path + token.path, detail, command)
