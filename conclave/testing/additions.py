"""Makes the plugins under test available to a test server, with the checks of a real server.

A plugin's author passes classes, or the names of installed packages. They go into the *registries*, in which a node looks up
engines, auth methods and database plugins by name (`conclave/plugins.py`). The registries belong to the process. So servers
that are open at the same time share their additions, and a plugin is removed when the last server with it closes.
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
        # A class has no package from which the registry could import it, so it is entered directly.
        for point, kind in classes.items():
            plugins.GROUPS[point.group].registry[point.name] = kind
        for point in points:
            if problem := plugins.problem_of(point):  # This imports the plugin.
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
    # A function that defines a class gives it the same name at each call. The id tells these classes apart.
    reference = f"{kind.__module__}:{kind.__qualname__}@{id(kind)}"
    return EntryPoint(group, name, reference, package=kind.__module__, version="0.0.0"), kind
