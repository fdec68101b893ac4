"""sys/access/who, sys/access/show and sys/policies/access: who can do what. Vault and OpenBao lack them."""

from typing import Annotated, Final

from msgspec import Meta, Struct

from conclave.core.context.request_context import RequestContext
from conclave.core.request.namespace_routing import check_open
from conclave.sdk.engine import Later, Response, Works, operation
from conclave.sdk.errors import InvalidRequest
from conclave.system.access.paths import Resolved, absence, resolve
from conclave.system.access.people import find_person
from conclave.system.access.reader import Reader
from conclave.system.access.show import described
from conclave.system.access.survey import Survey
from conclave.system.access.who import who_can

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


class PersonName(Struct):
    """A person or an application."""

    name: Annotated[
        str, Meta(description="Required. A user or role, as `kate` or `userpass/kate`; or an entity's name or id.")
    ] = ""


class AccessOperations:
    """The part of `sys/` that answers questions about people."""

    @operation("access/who", read=Who, update=Who, writes=False, works=Works.IN_NAMESPACES)
    def list_holders(self, ctx: RequestContext, body: Who) -> Later:
        """List the users, roles, groups and tokens that may make a request. Only those that you may read are shown."""
        request = _request(ctx, body)
        check_open(request.view)
        return _who(ctx, request, body.limit)

    @operation("access/show", read=PersonName, update=PersonName, writes=False, works=Works.IN_NAMESPACES)
    def show_person(self, ctx: RequestContext, body: PersonName) -> Later:
        """Show the logins, groups, policies, tokens and leases of a person or an application."""
        return _show(ctx, body.name)

    @operation("policies/access", update=Access, writes=False, works=Works.IN_NAMESPACES)
    def survey_access(self, ctx: RequestContext, body: Access) -> Later:
        """Show which policies decide a request, and who has them. Only records that you may list and read are shown."""
        request = _request(ctx, body)
        if request.problem:
            ctx.warn(request.problem)
        return _survey(ctx, request)


def _request(ctx: RequestContext, body: Access) -> Resolved:
    if len(body.path) > SURVEYED_PATH_CHARACTERS_MAX:
        raise InvalidRequest(f"the path has more than {SURVEYED_PATH_CHARACTERS_MAX} characters")
    request = resolve(ctx, body.path, body.operation)
    if request.correction:
        ctx.warn(request.correction)
    if missing := absence(ctx, request):
        ctx.warn(missing)
    if (declared := request.declaration) and (declared.is_granted or not declared.authenticated):
        ctx.warn("this request needs no policy that allows it")
    return request


async def _reader(ctx: RequestContext, request: Resolved) -> Reader:
    reader = await Reader.open(ctx)
    if request.problem:
        reader.note(request.problem)
    if (
        request.path.endswith("*")
        or "/+/" in request.path
        or (request.path.endswith("/") and not request.operation.is_listing)
    ):
        reader.note("The path counts as one name, not as a folder or a pattern. Others may have access below it.")
    return reader


async def _who(ctx: RequestContext, request: Resolved, limit: int) -> Response:
    return Response(await who_can(await _reader(ctx, request), request, limit))


async def _survey(ctx: RequestContext, request: Resolved) -> Response:
    return Response(await Survey(await _reader(ctx, request), request).run())


async def _show(ctx: RequestContext, name: str) -> Response:
    reader = await Reader.open(ctx)
    return Response(await described(reader, await find_person(reader, name)))
