"""Puts an author's classes and packages into the registries while a server runs, with the checks of a real server.

The registries belong to the process, so servers that are open at the same time share their additions.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Final

from conclave import plugins
from conclave.sdk.databases import Plugin
from conclave.sdk.engine import Engine
from conclave.sdk.registry import EntryPoint, Unfit

_users: Final = Counter[EntryPoint]()
"""The number of open servers with each plugin."""


@contextmanager
def added(
    engines: Iterable[type[Engine]],
    methods: Iterable[type[Engine]],
    databases: Mapping[str, type[Plugin]],
    packages: Iterable[str],
) -> Iterator[None]:
    """Offer these plugins within the block. They are imported at once, so that a broken one fails the test's set-up.

    Raises:
        ValueError: a server would reject one of them.
    """
    if isinstance(packages, str):
        raise TypeError(f'plugins is a list of names: plugins=["{packages}"]')
    classes = dict(
        [
            *(_entry("conclave.engines", getattr(each, "type", ""), each) for each in engines),
            *(_entry("conclave.methods", getattr(each, "type", ""), each) for each in methods),
            *(_entry("conclave.databases", name, each) for name, each in databases.items()),
        ]
    )
    try:
        points = [*classes, *plugins.find(packages)]
        plugins.add(points)
    except plugins.PluginError as error:
        raise ValueError(str(error)) from None
    _users.update(points)
    try:
        for point, kind in classes.items():
            plugins.GROUPS[point.group].registry[point.name] = kind
        for problem in filter(None, map(plugins.problem_of, points)):
            raise ValueError(problem)
        yield
    finally:
        _users.subtract(points)
        for point in points:
            if not _users[point]:
                del _users[point]
                plugins.remove([point])


def _entry(group: str, name: str, kind: type) -> tuple[EntryPoint, type]:
    """Return the entry point that a package would have for a class, and the class."""
    if not plugins.NAME.fullmatch(name):
        raise ValueError(f"{kind!r} {plugins.NAME_RULE}; that of an engine is its `type`")
    try:
        plugins.check(plugins.GROUPS[group].base, name, kind)
    except Unfit as error:
        raise ValueError(f"{kind!r} cannot be a plugin in {group}: {error}") from None
    # The id tells apart the classes that one function defines.
    return EntryPoint(group, name, f"{kind.__module__}:{kind.__qualname__}@{id(kind)}", kind.__module__, "0.0.0"), kind
