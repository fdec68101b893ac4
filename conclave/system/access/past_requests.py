"""Serves `sys/audit-search`: which requests has a person made, or which have reached a path?

The audit log has ids, and the names and paths of their time. This module translates the question into a `Query` with the
help of the present state, has all members search their logs (`search_members`), and shows the rows with today's names.
People and mounts that are gone are found by what the log says of them.

The *object* of a search is the thing behind the path, which several routes may reach (`objects/routes.py`). A *spelling* is
a login's name with its mount, such as "userpass/kate". A *namesake* has a similar name, and may be the same person
(`namesakes.py`). The response's field `incomplete` has a sentence for each reason why rows may be missing.
"""

from collections.abc import Callable, Mapping

from msgspec import json
from msgspec.structs import replace

from conclave.audit_logs.search.query import Found, Grouping, Query, Route, Row, coverage, doubt, person_in, unchecked
from conclave.core.context.request_context import RequestContext
from conclave.core.context.targets import check_path_length, located
from conclave.core.identity.entities import Identities
from conclave.core.local_node import LocalNode
from conclave.core.routing.mounts import IDENTITY_PATH
from conclave.core.state.view import StateView
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import Response
from conclave.sdk.errors import InvalidRequest
from conclave.system.access.audit_search.members import SECONDS_MAX, is_logged_as, search_members
from conclave.system.access.namesakes import namesakes
from conclave.system.access.objects.routes import Object, object_of
from conclave.system.access.people import Person, display_name, find_people, only_person
from conclave.system.access.reader import PIECE, Reader


async def past_requests(node: LocalNode, ctx: RequestContext, query: Query, name: str) -> Response:
    """Serve `sys/audit-search`; raises `InvalidRequest` if the name fits nobody, or several people."""
    reader = await Reader.open(ctx)
    asked = None
    path = next(iter(query.paths), "*")
    if path != "*":
        object_path = path.removesuffix("*") if path.endswith("/*") else path
        asked = await object_of(reader, object_path, *query.operations)
        query = _with_routes(query, asked)
    if name:
        found = await _of_name(node, ctx, query, name)
    else:
        found = await search_members(node, query, SECONDS_MAX)
    logged_names = {row.entity_id: row.name for row in found.rows if row.entity_id and row.name}
    view = node.reading()
    rows = []
    async for row in cooperatively(found.rows, PIECE):
        entity_name = _name(view, row) or logged_names.get(row.entity_id)  # today's name, or else the log's
        rows.append(row.shown(entity_name))
    if asked:
        _note_doubts(reader, asked, query, found)
    incomplete = [*reader.incomplete, *found.incomplete]
    return Response(
        {
            "incomplete": incomplete,
            "checked": coverage(query, name, found),
            "requests": rows,
        }
    )


def _with_routes(query: Query, asked: Object) -> Query:
    """Add the object's other routes, and its mount, to a query."""
    view, location = located(asked.request.view.root, asked.request.whole_path)
    if location.mount is None:
        return query
    query = replace(query, mounts={location.mount.accessor: view.namespace.path + location.mount.path})
    # A kv mount needs no routes, because the search derives the secret from each record's path
    # (`audit_logs/search/parsing.py`).
    if query.paths[0].endswith("*") or location.mount.engine_key in ("kv", "kv-v2"):
        return query
    forms = is_logged_as(view)
    routes = []
    for each in asked.routes:
        # Some routes name the object in a field of the body. In other mounts than these, such a field has a default, so the
        # logged body need not contain it.
        fields = each.fields if location.mount.path in (IDENTITY_PATH, "sys/") else {}
        routes.append(Route(each.whole_path, each.operation.value, _as_logged(fields, forms), each.besides))
    return replace(query, routes=tuple(routes))


def _as_logged(fields: Mapping[str, str], forms: Callable[[str], set[str]]) -> tuple[str, ...]:
    """Return each text by which the logged body of a request can have one of these fields."""
    # `forms` returns a value in clear, and its hash with the key of each audit device.
    texts: set[str] = set()
    for key, value in fields.items():
        # A name must follow its key, because the same text elsewhere in the body can be the name of a policy.
        start = '"name":' if key == "name" else ""
        for cased in (value, value.lower(), value.upper(), value.title()):
            texts.update(start + json.encode(form).decode() for form in forms(cased))
    return tuple(sorted(texts))


def _note_doubts(reader: Reader, asked: Object, query: Query, found: Found) -> None:
    """Note why the result may be about something else than the client meant."""
    # There are two sources of doubt. `asked.doubt` comes from the present state, as when no mount has the path. It is left
    # out if the log shows that the object once existed: `is_known` says that a request with this path was served.
    has_existed = found.is_known and bool(found.rows or asked.routes)
    if asked.doubt and not has_existed:
        reader.note(asked.doubt)
    elif found.is_folder or not asked.exists:
        # `doubt` judges by the log, which has requests below the path (`is_folder`), or may have none for the path. It is
        # also asked if `exists` is None, for unknown.
        sentence = doubt(query, found)
        if sentence:
            reader.note(sentence)
    _note_moved_mounts(reader, asked.request.view, query, found)


def _note_moved_mounts(reader: Reader, view: StateView, query: Query, found: Found) -> None:
    # A mount keeps its accessor when it moves. So a row's accessor can lead to a mount that is now outside the query's path.
    start = query.paths[0].removesuffix("*")
    used = {row.mount_accessor for row in found.rows if row.mount_type not in ("system", "ns_system")}
    if view.is_sealed or used <= query.mounts.keys():
        return
    for mount in view.router.mounts:
        path = view.namespace.path + mount.path
        if mount.accessor in used and not (path.startswith(start) or start.startswith(path)):
            reader.note(f"The mount has moved to {path}. Requests at its new path are not checked.")


async def _of_name(node: LocalNode, ctx: RequestContext, query: Query, name: str) -> Found:
    check_path_length(name)
    # A name may begin with the path of a namespace, as "team/kate" does.
    namespace, within = ctx.view.namespaces.descend(ctx.view.namespace, name)
    # This is a separate reader. Its notes about records that the client may not read reach the response only through
    # `_of_entity`. In the other cases, the log makes up for those records.
    reader = await Reader.open(ctx)
    if namespace.id and within:
        reader = await reader.at(ctx.view.within(namespace))
        name = within
    named = await find_people(reader, name)
    person = only_person(named, name) if named else None
    if person and person.entity:
        return await _of_entity(node, reader, query, person)
    # A person without an entity has exactly one login. If that has no alias name, it is a role that many share.
    if person and not person.logins[0].alias_name:
        found = await search_members(node, replace(query, who=(person.name,)), SECONDS_MAX)
        found.incomplete.append("The log has a shared role only by name, in any mount, and not for child tokens.")
        return found
    return await _of_logged_name(node, reader.view.namespace.path, query, name, person)


async def _of_logged_name(node: LocalNode, here: str, query: Query, name: str, person: Person | None) -> Found:
    """Search for somebody without a visible entity: first for who had the name in the log, and then for their requests.

    Args:
        here: the path of the namespace of the name.
        person: the present user or role with the name, if there is one.
    """
    people = await search_members(node, Query(who=(name,), grouping=Grouping.PEOPLE), SECONDS_MAX / 2)
    people.rows = [row for row in people.rows if row.namespace.startswith(here)]
    if person and not people.rows:  # The log shows nobody who had the name, but a present user or role has it.
        who = name
    else:
        try:
            # This returns the entity id, or else the login's name. It raises if nobody had the name, or several people did.
            who = person_in(people, name)
        except ValueError as error:
            raise InvalidRequest(str(error)) from None
    # The rows of child tokens have no name, so `max` picks one that is not empty.
    logged_name = max((each.name for each in people.rows), default="")
    # A failed login has no entity, so only the spelling of the login finds it.
    spellings = [logged_name or name]
    if person:
        spellings = [each.spelling for each in person.logins]
    found = await search_members(node, replace(query, who=(who, *spellings)), SECONDS_MAX / 2)
    rows = [replace(row, name=row.name or logged_name) for row in found.rows if _may_be_from(here, row)]
    # `unchecked` returns a sentence for each namesake, which says that its requests are left out.
    return replace(found, rows=rows, incomplete=found.incomplete + unchecked(people.namesakes))


def _may_be_from(namespace: str, row: Row) -> bool:
    """Tell whether a request can be that of a namespace's user. Only a token also works in the namespaces below."""
    if row.is_failed_login:
        return row.namespace == namespace
    return row.namespace.startswith(namespace)


async def _of_entity(node: LocalNode, reader: Reader, query: Query, person: Person) -> Found:
    """Return the requests of a person's entities, and the person's failed logins.

    A login gets a new entity after a deletion, or with a new role id. Whether such an entity is the same person is not
    guessed: its requests are left out, and the result names it as not checked. The same holds for namesakes.
    """
    person_ids = person.entity_ids
    similar = await _similar_entities(reader, person)
    spellings = [each.spelling for each in person.logins if each.name]
    # The search includes the namesakes only to learn which of them have requests. Their rows are dropped below.
    found = await search_members(node, replace(query, who=(*sorted(person_ids), *similar, *spellings)), SECONDS_MAX)
    names_by_id = {}
    for row in found.rows:
        if row.entity_id in similar:
            names_by_id[row.entity_id] = similar[row.entity_id]
        elif row.entity_id and row.token_namespace_id == reader.view.namespace.id:
            # The log also has the logins of deleted entities.
            names_by_id[row.entity_id] = f"{row.name}, with a deleted or hidden entity,"
    others = {entity_id: names_by_id[entity_id] for entity_id in names_by_id.keys() - person_ids}
    found.incomplete += reader.incomplete + unchecked(others)
    here = reader.view.namespace.path
    rows = []
    for row in found.rows:
        is_failed_login_here = row.is_failed_login and row.namespace == here
        if row.entity_id in person_ids or is_failed_login_here:
            rows.append(row)
    return replace(found, rows=rows)


async def _similar_entities(reader: Reader, person: Person) -> dict[str, str]:
    """Return the name of each namesake, by the ids of its entity."""
    similar: dict[str, str] = {}
    async for other in namesakes(reader, person):
        name = next((each.spelling for each in other.person.logins), other.person.name)
        similar |= dict.fromkeys(other.person.entity_ids, other.reader.view.namespace.path + name)
    return similar


def _name(root: StateView, row: Row) -> str:
    """Return the name of a request's entity, which belongs to its namespace or to one above."""
    namespace, _ = root.namespaces.descend(root.namespace, row.namespace)
    inner = root.within(namespace)
    if not row.entity_id:
        return ""
    for view in (inner, *map(inner.above, namespace.ancestors)):
        if view.is_sealed:
            continue
        if entity := Identities.of(view).resolve_entity(row.entity_id):
            return view.namespace.path + display_name(view, entity)
    return ""
