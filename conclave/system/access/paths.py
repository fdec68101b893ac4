"""Turns the path and the operation in a question about access, such as "who can read secret/db?", into a request.

Policies judge API paths, but people spell a kv-v2 path as for `kv get`. So `secret/db` becomes `secret/data/db`, and the
result has a `correction` that says so. A misspelt path would get the answer "nobody", and look safe. So if no mount or route
serves the path, the result has a `problem`.
"""

from collections.abc import Mapping
from contextlib import suppress

from msgspec import Struct

from conclave.core.context.equivalents import judged
from conclave.core.context.request_context import RequestContext
from conclave.core.context.targets import check_path_length, located, match_of
from conclave.core.routing.mounts import Mount
from conclave.core.state.view import StateView
from conclave.sdk.engine import Declaration, Operation
from conclave.sdk.errors import InvalidRequest, RequestError
lazy from conclave.audit_logs.search.spellings import operation_of, path_of
lazy from conclave.system.access.policies.lint import may_be_kv_path


class Resolved(Struct, frozen=True):
    """A request as policies see it."""

    path: str  # from the namespace of the question
    whole_path: str  # from the root namespace
    operation: Operation
    view: StateView  # of the namespace that serves it
    declaration: Declaration | None = None
    correction: str = ""  # a sentence, if the path was spelt as for `kv get`
    problem: str = ""  # a sentence, if no route serves it
    # `objects/routes.py` sets the next two, for the other requests that reach the same object.
    fields: Mapping[str, str] = {}  # the fields of the body that name the object, if the path does not
    # Whole paths that a last "+" does not stand for, because they have their own routes: `keys/import` for `keys/+`.
    besides: tuple[str, ...] = ()


def resolve(ctx: RequestContext, given: str, operation: str = "read", *, is_exact: bool = False) -> Resolved:
    """Return the request for a path in the client's namespace or below it. With `is_exact`, a kv-v2 path is not corrected.

    Raises:
        InvalidRequest: the path is missing or too long, or the operation is unknown.
    """
    path = _path(given)
    requested = _operation(operation)
    view, location = located(ctx.view, path)
    mount = location.mount
    relative = location.relative_path
    correction = ""
    if mount is None:
        problem = f"The namespace of {path!r} is sealed." if view.is_sealed else f"Nothing is mounted at {path!r}."
        return Resolved(path, ctx.view.namespace.path + path, requested, view, problem=problem)
    if mount.engine_key == "kv-v2" and not is_exact and _is_name_of_secret(relative, requested):
        start = path.removesuffix(relative).removesuffix("/") + "/"
        relative = ("metadata/" if requested.is_listing else "data/") + relative
        path = start + relative
        correction = f"{start} is a kv-v2 mount, so policies see the API path: {path}"
    # `judged` must come before `_route`, because it also makes sure that the mount's engine is loaded.
    _, _, exists = judged(ctx, path, requested, {})
    # Policies judge a write as "create" only at a route that checks whether its record exists:
    #
    #   `exists` is None           no route serves the request, which is reported below
    #   `exists()` returns None    the route has no such check, so every write is an "update"
    #   it returns a bool          the route has the check
    #   it raises                  the route has the check, and the record's name is invalid
    with suppress(RequestError):
        if requested is Operation.CREATE and exists is not None and exists() is None:
            ctx.warn('at this path, every write counts as "update", even one that creates something')
            requested = Operation.UPDATE
    declared = _route(view, mount, relative, requested)
    problem = "" if declared else f"No route serves {requested.value!r} at {path!r}."
    return Resolved(path, ctx.view.namespace.path + path, requested, view, declared, correction, problem)


def _route(view: StateView, mount: Mount, relative: str, requested: Operation) -> Declaration | None:
    """Return the route that serves a request within a mount. The one for an update also serves a creation."""
    operation = Operation.UPDATE if requested is Operation.CREATE else requested
    engine = view.engine_of(mount)
    match = match_of(engine, relative, operation) if engine else None
    if match is None or match.declaration.operation is not operation:
        return None
    # kv-v2 has a route for all remaining paths, which only responds that the path is wrong.
    only_rejects = mount.engine_key == "kv-v2" and match.declaration.pattern == "{path...}"
    return None if only_rejects else match.declaration


def _is_name_of_secret(relative: str, requested: Operation) -> bool:
    # Tell whether a path in a kv-v2 mount is the name of a secret, such as "shop/db", and no API path, such as
    # "data/shop/db". A secret's folder may be named like a route. But `config` has no paths below it, and `delete/`,
    # `destroy/` and `undelete/` serve only writes. So a read of "delete/old" must mean the secret of that name.
    is_write = requested in (Operation.CREATE, Operation.UPDATE)
    folders = ("config/",) if is_write else ("config/", "delete/", "destroy/", "undelete/")
    # With `is_open=False`, `may_be_kv_path` tells whether the first segment is exactly that of a route, such as "data".
    return relative.startswith(folders) or not may_be_kv_path(relative, is_open=False)


def _path(given: str) -> str:
    if not (path := path_of(given)):
        raise InvalidRequest("missing path")
    check_path_length(path)
    return path


def _operation(name: str) -> Operation:
    try:
        return Operation(operation_of(name))
    except ValueError as error:
        raise InvalidRequest(str(error)) from None
