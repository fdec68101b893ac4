"""Answers an audit search with today's names. People and mounts that are gone are found by what the log says of them."""

from msgspec.structs import replace

from conclave.core.audit.search.query import Found, Grouping, Query, Row, person_in
from conclave.core.context.request_context import RequestContext
from conclave.core.context.targets import check_path_length, located
from conclave.core.identity.entities import Identities
from conclave.core.local_node import LocalNode
from conclave.core.state.view import StateView
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import Response
from conclave.sdk.errors import InvalidRequest
from conclave.system.access.paths import absence, resolve
from conclave.system.access.people import Person, display_name, find_people, only_person
from conclave.system.access.reader import PIECE, Reader
from conclave.system.audit_search.members import SECONDS_MAX, search_members


async def past_requests(node: LocalNode, ctx: RequestContext, query: Query, name: str) -> Response:
    """Serve `sys/audit-search`; raises `InvalidRequest` if the name fits nobody, or several people."""
    problems = [await _problem(ctx, path, query) for path in query.paths]
    found = await (_of_name(node, ctx, query, name) if name else search_members(node, query, SECONDS_MAX))
    logged = {row.entity_id: row.name for row in found.rows if row.entity_id and row.name}
    view = node.reading()
    rows = [row.shown(_name(view, row) or logged.get(row.entity_id)) async for row in cooperatively(found.rows, PIECE)]
    mistakes = [] if rows else list(filter(None, problems))
    if not rows and query.operations == ("update",):
        ctx.warn('A write can also be logged as "create" or "patch".')
    if not rows and any(path.endswith("/*") for path in query.paths):
        ctx.warn("A misspelt folder has no requests either. Check its name.")
    return Response({"incomplete": mistakes + found.incomplete, "requests": rows})


async def _problem(ctx: RequestContext, path: str, query: Query) -> str:
    """Say why a path may be a mistake."""
    view, location = located(ctx.view, path)
    await view.load_engines([location.mount] if location.mount else [])
    if path.endswith("*"):
        return "" if location.mount or location.path == "*" else resolve(ctx, path).problem
    problems = [resolve(ctx, path, each).problem for each in query.operations or ("read", "update", "list", "delete")]
    return problems[0] if all(problems) else absence(ctx, resolve(ctx, path))


async def _of_name(node: LocalNode, ctx: RequestContext, query: Query, name: str) -> Found:
    check_path_length(name)
    namespace, within = ctx.view.namespaces.descend(ctx.view.namespace, name)
    reader = await Reader.open(ctx)
    if namespace.id and within:
        reader, name = await reader.at(ctx.view.within(namespace)), within
    named = await find_people(reader, name)
    person = only_person(named, name) if named else None
    if person and person.entity:
        return await _of_entity(node, query, person, reader.view.namespace.id)
    if person and not person.logins[0].alias_name:
        found = await search_members(node, replace(query, who=(person.name,)), SECONDS_MAX)
        found.incomplete.append("The log has a shared role only by name, in any mount, and not for child tokens.")
        return found
    people = await search_members(node, Query(who=(name,), grouping=Grouping.PEOPLE), SECONDS_MAX / 2)
    try:
        who = name if person and not people.rows else person_in(people, name)
    except ValueError as error:
        raise InvalidRequest(str(error)) from None
    found = await search_members(node, replace(query, who=(who,)), SECONDS_MAX / 2)
    login = max((each.name for each in people.rows), default="")
    return Found([replace(row, name=row.name or login) for row in found.rows], found.incomplete)


async def _of_entity(node: LocalNode, query: Query, person: Person, namespace_id: str) -> Found:
    """A login gets a new entity after a deletion, or with a new role id. Whether that is the same person is not guessed."""
    ids = person.entity_ids
    who = (*sorted(ids), *(each.spelling for each in person.logins if each.name))
    found = await search_members(node, replace(query, who=who), SECONDS_MAX)
    view, others = node.reading(), {row.entity_id: row for row in found.rows if row.entity_id not in ids}
    for entity_id, row in others.items():
        if entity_id and row.token_namespace_id == namespace_id:
            state = "other" if _name(view, row) else "deleted"
            found.incomplete.append(f"The {state} entity {entity_id} had the login {row.name}, too; search for its id.")
    return Found([row for row in found.rows if row.entity_id in ids], found.incomplete)


def _name(root: StateView, row: Row) -> str:
    """Return the name of a request's entity, which belongs to its namespace or to one above."""
    namespace = root.namespaces.descend(root.namespace, row.namespace)[0]
    inner = root.within(namespace)
    for view in (inner, *map(inner.above, namespace.ancestors)) if row.entity_id else ():
        if not view.is_sealed and (entity := Identities.of(view).resolve_entity(row.entity_id)):
            return view.namespace.path + display_name(view, entity)
    return ""
