"""Looks up the *places* in which a request is served: in namespaces, on a DR secondary, on an unchecked state, and so on.

Each route of `sys/` declares its places as `Works` flags. The lookup needs only the request's path and operation, no state.

A request without a route fails in any case, but its flags decide with which error. Such a request gets the flags that all
routes of the nearest folder have in common. All routes below `sys/replication/` work on a secondary, so a secondary responds
to `sys/replication/unknown` with 404. It rejects `sys/unknown` like any other path that a secondary does not serve.
"""

from collections.abc import Iterable
from functools import cache
from typing import Final

from conclave.core.routing.mounts import SYSTEM_PATH
from conclave.sdk.engine import Declaration, Engine, Operation, Works
from conclave.sdk.engine.works import BY_PATH
from conclave.sdk.errors import UnsupportedOperation

_WITHOUT_SLASH: Final = Works.IN_NAMESPACES | Works.IN_DELETED_NAMESPACES | Works.REJECTING_HEADER
"""The flags that a folder's name without its slash, such as `sys/tools`, takes from the routes in that folder."""


class Places:
    """Where the routes of an engine for `sys/` work.

    Raises:
        TypeError: the operations of one path disagree in a value that is looked up by the path alone.
    """

    def __init__(self, system: type[Engine]) -> None:
        self._system = system
        declarations = list(system.declarations())
        # Routes without a placeholder are found by one lookup. The others need `Engine.match`.
        self._literal = {(each.pattern, each.operation): each.works for each in declarations if "{" not in each.pattern}
        self._common = _common_by_folder(declarations)
        self._paths = {flag: _paths_with(flag, declarations) for flag in BY_PATH}

    def of(self, path: str, operation: Operation) -> Works:
        """Return where a request works, by its path within its namespace."""
        if not path.startswith(SYSTEM_PATH):
            return Works.IN_NAMESPACES  # Only the routes of `sys/` declare places.
        path = path.removeprefix(SYSTEM_PATH)
        declared_path = path.rstrip("/") if operation.is_listing else path
        if (works := self._literal.get((declared_path, operation))) is not None:
            return works
        try:
            match = self._system.match(declared_path, operation)
        except UnsupportedOperation:
            match = None
        return self._without_route(path) if match is None else match.declaration.works

    def paths(self, works: Works) -> frozenset[str]:
        """Return the paths, with `sys/`, that have any of these flags.

        The flags must be in `BY_PATH`: those that all operations of a path share, so that the path alone decides.
        """
        if works not in self._paths:
            self._paths[works] = frozenset().union(*(self._paths[flag] for flag in works))
        return self._paths[works]

    def _without_route(self, path: str) -> Works:
        # For example:
        #
        #     unknown         `IN_ROOT`, which is no flag: the path is in no folder with routes
        #     tools/unknown   the flags that all routes in "tools/" have
        #     tools           of those flags, only the ones in `_WITHOUT_SLASH`
        #
        # The loop descends through the path's folders ("a/", "a/b/", …) while they have routes. `end` is 0 after the last
        # slash. The last line adds the flags of the whole path, if that is a folder's name without its slash.
        nearest = Works.IN_ROOT
        end = 0
        while (end := path.find("/", end) + 1) and path[:end] in self._common:
            nearest = self._common[path[:end]]
        return nearest | self._common.get(path, nearest)


@cache
def places_of(system: type[Engine]) -> Places:
    """Return the places of an engine, which all its users in a process share."""
    return Places(system)


def _common_by_folder(declarations: Iterable[Declaration]) -> dict[str, Works]:
    """Return where all routes at and below each folder work, by its name with and without a slash."""
    common: dict[str, Works] = {}
    patterns = set()
    for declared in declarations:
        patterns.add(declared.pattern)
        folder = ""
        # A route counts for each folder of its literal start, including the last segment. So "tools/hash" and
        # "tools/hash/{urlalgorithm}" both count for "tools/" and "tools/hash/".
        literal_start = declared.pattern.partition("{")[0]
        for segment in literal_start.rstrip("/").split("/"):
            folder += f"{segment}/"
            common[folder] = common.get(folder, declared.works) & declared.works
    # A name that is itself a route, such as "tools/hash", keeps all the flags. They apply to the operations that it lacks.
    by_name: dict[str, Works] = {}
    for folder, works in common.items():
        name = folder.rstrip("/")
        is_route = name in patterns
        by_name[name] = works if is_route else works & _WITHOUT_SLASH
    return common | by_name


def _paths_with(flag: Works, declarations: list[Declaration]) -> frozenset[str]:
    patterns = {each.pattern for each in declarations if flag in each.works}
    if lacking := [each for each in declarations if each.pattern in patterns and flag not in each.works]:
        raise TypeError(f"all operations of {lacking[0].pattern!r} must have {flag}, or none")
    return frozenset(SYSTEM_PATH + pattern for pattern in patterns)
