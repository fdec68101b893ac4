"""sys/access/who, sys/access/show and sys/policies/access: who can do what. Vault and OpenBao lack them.

    access/who        all who may make a request, by any route with the same effect (`who.py`)
    access/show       all that one person or application has (`show.py`)
    policies/access   the policies with a rule for a request, and the records that name them (`survey.py`)

These modules are imported lazily, so each handler first awaits `load_modules`, which imports them in a thread. They read
through a `Reader`, which hides the records that the client may not read, and collects notes on what the answer lacks.
"""

from typing import Annotated, Final

from msgspec import Meta, Struct

from conclave.core.context.request_context import RequestContext
from conclave.core.request.namespace_routing import check_open
from conclave.sdk.engine import Later, Response, Works, operation
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.registry import load_modules
lazy from conclave.system.access.objects.routes import Object, object_of
lazy from conclave.system.access.people import find_person
lazy from conclave.system.access.reader import Reader
lazy from conclave.system.access.show import described
lazy from conclave.system.access.survey import Survey
lazy from conclave.system.access.who import is_quick, judged_routes, who_can

SURVEYED_PATH_CHARACTERS_MAX: Final = 4096
"""The path is compared with the rules of every policy."""


class Access(Struct):
    """A request."""

    path: Annotated[
        str, Meta(description="Required. The request's API path, or a kv secret's path without `data/`.")
    ] = ""
    operation: Annotated[str, Meta(description="read, create, update, patch, delete, list or scan.")] = "read"


class Who(Access):
    """A request, and the size of the answer."""

    limit: Annotated[
        int, Meta(ge=0, description="Maximum number of users, roles, groups and tokens to list; unlimited by default.")
    ] = 0
    only_if_quick: Annotated[
        bool, Meta(description="Answer only with `skipped` if there are hundreds of entities or tokens.")
    ] = False


class PersonName(Struct):
    """A person or an application."""

    name: Annotated[
        str, Meta(description="Required. A user or role, as `kate` or `userpass/kate`; or an entity's name or id.")
    ] = ""


class AccessOperations:
    """The part of `sys/` that answers questions about people."""

    # An update only lets the client send the question in the body. With `writes=False`, it is served like a read. The
    # handlers return a coroutine (`Later`) and are not `async def`, because `@operation` would then require `writes=True`.
    @operation("access/who", read=Who, update=Who, writes=False, works=Works.IN_NAMESPACES)
    def list_holders(self, ctx: RequestContext, body: Who) -> Later:
        """List who may read, change or delete an object, by any route. Only records that you may read are shown."""
        return _who(ctx, body)

    @operation("access/show", read=PersonName, update=PersonName, writes=False, works=Works.IN_NAMESPACES)
    def show_person(self, ctx: RequestContext, body: PersonName) -> Later:
        """Show the logins, groups, grants, policies, tokens and leases of a person or an application."""
        return _show(ctx, body.name)

    @operation("policies/access", update=Access, writes=False, works=Works.IN_NAMESPACES)
    def survey_access(self, ctx: RequestContext, body: Access) -> Later:
        """Show which policies decide a request, and who has them. Only records that you may list and read are shown."""
        return _survey(ctx, body)


async def _object(ctx: RequestContext, reader: Reader, body: Access) -> Object:
    """Return the request that the client asks about, with its equivalent routes. Warn if the path looks like a mistake."""
    if len(body.path) > SURVEYED_PATH_CHARACTERS_MAX:
        raise InvalidRequest(f"the path has more than {SURVEYED_PATH_CHARACTERS_MAX} characters")
    found = await object_of(reader, body.path, body.operation or "read")
    request = found.request
    path = found.request.path
    # The reader has a context of its own, whose warnings would not reach the client.
    ctx.warnings += reader.ctx.warnings
    declared = request.declaration
    if declared and (declared.is_granted or not declared.authenticated):
        ctx.warn("this request needs no policy that allows it")
    looks_like_pattern = path.endswith("*") or "/+/" in path
    looks_like_folder = path.endswith("/") and not request.operation.is_listing
    if looks_like_pattern or looks_like_folder:
        reader.note("The path counts as one name, not as a folder or a pattern. Others may have access below it.")
    elif found.doubt:  # a sentence that says why the path may be wrong
        ctx.warn(found.doubt)
        if found.is_mistake:  # Otherwise it may be a question about a future object, and the answer is complete.
            reader.note(found.doubt)
    return found


async def _who(ctx: RequestContext, body: Who) -> Response:
    await load_modules("conclave.system.access.who")
    reader = await Reader.open(ctx)
    found = await _object(ctx, reader, body)
    # The path may lead into another namespace. This raises if that namespace is sealed, locked or being deleted.
    check_open(found.request.view)
    if body.only_if_quick and not await is_quick(reader, found):
        return Response({"skipped": True})
    return Response(await who_can(reader, found, body.limit))


async def _survey(ctx: RequestContext, body: Access) -> Response:
    await load_modules("conclave.system.access.survey", "conclave.system.access.who")
    reader = await Reader.open(ctx)
    request = (await _object(ctx, reader, body)).request
    data = await Survey(reader, request).run()
    # Unlike `access/who`, a survey judges only the route that the client has named.
    return Response(data | {"checked": judged_routes(request, routes=[request])})


async def _show(ctx: RequestContext, name: str) -> Response:
    await load_modules("conclave.system.access.show")
    reader = await Reader.open(ctx)
    return Response(await described(reader, await find_person(reader, name)))
