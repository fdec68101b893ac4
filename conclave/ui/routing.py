"""Declares pages and actions, and finds the one for a request.

    @page("sys/policies/acl/{name...}", view="edit")
    async def edit_policy(ctx: PageContext, name: str) -> Response: ...

    @action("keys/{name}", "rotate", engine="transit")
    async def rotate_key(ctx: PageContext, name: str) -> Response: ...

A page responds to a GET, and changes nothing. An action responds to a POST whose field `action` has its name. Patterns are
those of `@operation`. Of several that match, the one with the most literal characters applies.

A pattern is either a *whole path*, which includes the mount, or a path below a mount. The argument `engine` says which.
`dispatch.py` calls `find` for the whole paths first, then for the mount's engine, and then for `ANY_ENGINE`.
"""

import re
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

from starlette.responses import Response

from conclave.sdk.engine import compile_pattern, generality

# Special values of `engine`.
WHOLE_PATH: Final = ""
ANY_ENGINE: Final = "*"  # a path below a mount of any type
NO_MOUNT: Final = "-"  # a whole path that applies only if no mount has that path

FOREIGN_POST: Final = "foreign POST"
"""Stands in for the HTTP method of the routes of `foreign_post`, so that an ordinary POST does not find them."""

type Handler = Callable[..., Awaitable[Response]]


class Route(NamedTuple):
    pattern: str
    expression: re.Pattern[str]
    handler: Handler
    authenticated: bool
    while_sealed: bool


_routes: Final[dict[tuple[str, str, str], list[Route]]] = {}
"""By engine, method, and the name of the view or action."""


def page[H: Handler](
    pattern: str, *, view: str = "", engine: str = WHOLE_PATH, authenticated: bool = True, while_sealed: bool = False
) -> Callable[[H], H]:
    """Declare a function as a page; it gets a `PageContext` and the pattern's placeholders.

    Args:
        pattern: a whole path, or with `engine` a path below the mount. A trailing slash is optional, except in `{rest...}`.
        view: the value of the query's `view`.
        engine: a `Mount.kind`, or ANY_ENGINE; NO_MOUNT for a whole path that a mount may take over.
        authenticated: False for a whole path that needs no session.
        while_sealed: whether a sealed node serves it, too.
    """
    return _declare((engine, "GET", view), pattern, authenticated, while_sealed)


def action[H: Handler](
    pattern: str, name: str, *, engine: str = WHOLE_PATH, authenticated: bool = True, while_sealed: bool = False
) -> Callable[[H], H]:
    """Declare a function as the action of a form; arguments as for `page`."""
    return _declare((engine, "POST", name), pattern, authenticated, while_sealed)


def foreign_post[H: Handler](pattern: str) -> Callable[[H], H]:
    """Declare the receiver of a form that another origin submits, such as an identity provider; `pattern` is a whole path.

    It gets the `Fields` after the context. Anybody can forge them, so it must use neither the session nor other cookies.
    """
    return _declare((WHOLE_PATH, FOREIGN_POST, ""), pattern, authenticated=False, while_sealed=False)


def _declare[H: Handler](
    key: tuple[str, str, str], pattern: str, authenticated: bool, while_sealed: bool
) -> Callable[[H], H]:
    def declare(handler: H) -> H:
        routes = _routes.setdefault(key, [])
        assert all(each.pattern != pattern for each in routes), f"{pattern} is declared twice for {key}"
        routes.append(Route(pattern, compile_pattern(pattern), handler, authenticated, while_sealed))
        routes.sort(key=lambda each: generality(each.pattern))
        return handler

    return declare


def find(engine: str, method: str, name: str, path: str) -> tuple[Route, dict[str, str]] | None:
    """Return the route of a request, and the values of its placeholders."""
    for route in _routes.get((engine, method, name), ()):
        if match := route.expression.fullmatch(path) or route.expression.fullmatch(path.removesuffix("/")):
            return route, match.groupdict()
    return None
