"""Plugins: the engines, auth methods, database plugins and seals of installed packages (ADR 0028).

A package declares each plugin as an *entry point* in its metadata: a group from `GROUPS`, a name, and the place of a class.
Each group has a *registry*, which maps names to classes, and imports a class when it is first needed (`sdk/registry.py`).

* Only the packages that the configuration names are looked at. Without any, no metadata is read.
* `find` reads their entry points, and `add` puts these into the registries. Neither imports a plugin.
* A plugin replaces nothing: neither a built-in nor another plugin.

Source: the Python Packaging User Guide, "Entry points specification".
"""

import inspect
import pkgutil
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple
lazy from importlib import metadata

from conclave import engines, methods
from conclave.core.routing.mounts import BUILT_IN_TYPES, NAMESPACE_TYPE_PREFIX, OLDER_TYPES
from conclave.sdk.engine import Engine
from conclave.sdk.engine.checks import check_complete
from conclave.sdk.registry import EntryPoint, NotLoaded, Registry, Unfit, cause_of
from conclave.storage.barrier.seal import SHAMIR
from conclave.system.lifecycle import seals

GROUP_PREFIX: Final = "conclave."
NAME: Final = re.compile(r"[a-z][a-z0-9_-]{0,63}")
NAME_RULE: Final = "needs a name of at most 64 lower-case letters, digits, - and _"
_PACKAGE: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,199}")
# The value of an entry point: `module:Class`, perhaps with extras in brackets, which are ignored.
_REFERENCE: Final = re.compile(r"([\w.]+)\s*:\s*([\w.]+)\s*(?:\[.*\])?")
# The values that already have a meaning as the `type` of a mount.
_MOUNT_TYPES: Final = frozenset({*BUILT_IN_TYPES, *OLDER_TYPES, "kv-v1", "plugin"})


class PluginError(Exception):
    """A named package cannot be used; the message says why and what to do."""


class Group(NamedTuple):
    """A group of entry points.

    Attributes:
        base: the base class of its plugins, as "module:Class".
        reserved: names that have a meaning without being in the registry.
    """

    registry: Registry[Any]
    base: str
    reserved: frozenset[str] = frozenset()


GROUPS: Final[Mapping[str, Group]] = {
    "conclave.engines": Group(engines.REGISTRY, "conclave.sdk:Engine", _MOUNT_TYPES),
    "conclave.methods": Group(methods.REGISTRY, "conclave.sdk:Engine", _MOUNT_TYPES),
    "conclave.databases": Group(engines.DATABASES, "conclave.sdk.databases:Plugin"),
    "conclave.seals": Group(seals.SERVICES, "conclave.sdk.seals:KeyService", frozenset({SHAMIR})),
}


def find(packages: Iterable[str]) -> list[EntryPoint]:
    """Return the plugins of some installed packages, which are named as for `pip install`.

    Raises:
        PluginError: a package is not installed, has no plugins, or declares one wrongly.
    """
    return list(dict.fromkeys(point for package in packages for point in _entry_points(package)))


def add(points: Sequence[EntryPoint]) -> None:
    """Put plugins into the registries of this process, all or none. Those that are there already stay.

    Raises:
        PluginError: the name of one is taken.
    """
    taken = {(point.group, point.name): point for point in added()}
    for point in points:
        group = GROUPS[point.group]
        # This also takes the name, so that two of the new plugins cannot share one.
        other = taken.setdefault((point.group, point.name), point)
        if other != point:
            raise PluginError(f"{point} has the same name as that of {other.package}; name only one of the packages")
        is_built_in = point.name in group.registry and point.name not in group.registry.plugins
        if is_built_in or point.name in group.reserved or point.name.startswith(NAMESPACE_TYPE_PREFIX):
            raise PluginError(f"{point} has a name that Conclave uses itself, and a plugin cannot replace a built-in")
    for point in points:
        group = GROUPS[point.group]
        if point.name not in group.registry:
            group.registry.add_plugin(point, partial(check, group.base))


def added() -> list[EntryPoint]:
    """Return the plugins in the registries of this process."""
    return [point for group in GROUPS.values() for point in group.registry.plugins.values()]


def remove(points: Iterable[EntryPoint]) -> None:
    """Undo `add`. Modules that were imported stay imported."""
    for point in points:
        del GROUPS[point.group].registry[point.name]


def problem_of(point: EntryPoint) -> str:
    """Import an added plugin now, and return why it cannot be used; empty if it can. Not for the event loop."""
    try:
        GROUPS[point.group].registry[point.name]  # The look-up imports the plugin, and runs `check`.
    except NotLoaded as error:
        return str(error)
    return ""


def _entry_points(package: str) -> Iterator[EntryPoint]:
    if not _PACKAGE.fullmatch(package):
        raise PluginError(f"plugins: {package[:200]!r} is not the name of a package; give it without a version or path")
    try:
        found = metadata.distribution(package)
        declared = [each for each in found.entry_points if each.group.startswith(GROUP_PREFIX)]
        name = found.name or package
        version = found.version
    except metadata.PackageNotFoundError:
        raise PluginError(
            f'plugins: the package "{package}" is not installed for this Python; '
            "install it, or remove it from plugins, which keeps the data of its mounts"
        ) from None
    except Exception as error:  # noqa: BLE001  # the errors for malformed files depend on the version of Python
        raise PluginError(f'plugins: the metadata of "{package}" cannot be read: {cause_of(error)}') from None
    if not declared:
        raise PluginError(f'plugins: the package "{package}" has no entry point in {", ".join(GROUPS)}')
    for each in declared:
        place = f'plugins: the entry point {each.name!r} of "{package}"'
        reference = _REFERENCE.fullmatch(each.value)
        if each.group not in GROUPS:
            raise PluginError(f"{place} is in the unknown group {each.group}; there are {', '.join(GROUPS)}")
        if not NAME.fullmatch(each.name):
            raise PluginError(f"{place} {NAME_RULE}")
        if reference is None:
            raise PluginError(f"{place} must have the form module:Class")
        yield EntryPoint(each.group, each.name, f"{reference[1]}:{reference[2]}", name, version)


def check(base: str, name: str, found: object) -> None:
    """Check the imported object `found` that the entry point `name` refers to; `base` is `Group.base`.

    Raises:
        Unfit: it cannot serve as a plugin of its group.
    """
    if not (inspect.isclass(found) and issubclass(found, pkgutil.resolve_name(base))):
        raise Unfit(f"it is not a subclass of {base.replace(':', '.')}")
    if missing := getattr(found, "__abstractmethods__", ()):
        raise Unfit(f"its class lacks the methods {', '.join(sorted(missing))}")
    if issubclass(found, Engine):
        if getattr(found, "type", None) != name:
            raise Unfit(f'its class must have type = "{name}", the name of its entry point')
        found()  # A constructor that raises should do so during this check, where a failure is harmless.
        for each in found.declarations():
            if each.fields is not None:
                check_complete(f"{found.__name__}.{each.handler_name}", each.operation, each.fields)
