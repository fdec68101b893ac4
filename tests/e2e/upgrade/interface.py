"""Records the stable interfaces of the program that Python imports as `conclave`: this version, or the last release.

`python interface.py MODULE…` prints a recording as JSON.
"""

import ast
import dis
import inspect
import json
import pkgutil
import re
import sys
from annotationlib import Format, get_annotations
from collections.abc import Iterator
from enum import EnumType
from importlib import import_module
from typing import Any, get_args, get_origin

from msgspec import Struct, structs

from conclave import engines, methods
from conclave.agent.config import METHODS, Config
from conclave.cli import registry
from conclave.cli.command import HTTP_FLAGS
from conclave.config.schema import ENVIRONMENT, ServerConfig
from conclave.config.seals import SEALS
from conclave.system.routes.whole import System
from conclave.telemetry.metrics import Metrics, prometheus_name
from conclave.telemetry.prometheus import kind_of


def routes() -> Iterator[str]:
    """Yield each operation, with its fields and with the rights that it does not need."""
    mounts: dict[str, Any] = {
        "sys": System,
        **engines.REGISTRY,
        **{f"auth/{name}": method for name, method in methods.REGISTRY.items()},
    }
    for mount, engine in mounts.items():
        for each in engine.declarations():
            route = f"{each.operation.name} {mount}/" + re.sub(r"\{.*?\}", "*", each.pattern)
            access = {
                "without a token": not each.authenticated,
                "without sudo": not each.sudo,
                "sealed": each.while_sealed,
                "with slashes": "...}" in each.pattern,
            }
            yield route
            yield from (f"{route} ({name})" for name, holds in access.items() if holds)
            yield from _keys(route, each.fields)


def flags() -> Iterator[str]:
    """Yield each command, with the names and environment variables of its flags."""
    commands = {name: registry.load(name).flags for name in registry.REGISTRY}
    for command, declared in {**commands, "*": HTTP_FLAGS}.items():
        yield command
        for flag in declared:
            value = "" if flag.kind.name == "BOOLEAN" else "="
            yield from (f"{command} -{name}{value}" for name in (flag.name, *flag.aliases))
            if flag.variable:
                yield f"{command} ${flag.variable}"


def configuration() -> Iterator[str]:
    """Yield the keys of the server and the agent, and the server's environment variables."""
    yield from _keys("server", ServerConfig)
    yield from ENVIRONMENT
    yield from _keys("agent", Config)
    for label, kind in {**SEALS, **METHODS}.items():
        yield from _keys(label, kind)


def metrics() -> Iterator[str]:
    """Yield the name and the type of each metric."""
    for each in Metrics():
        yield f"{each.name} {prometheus_name(each.name)} {kind_of(each)}"


NAMED = {each.__name__: each for each in (routes, flags, configuration, metrics)}


def python_names(module_name: str) -> Iterator[str]:
    """Yield the public names that a module defines or exports, and the members of its classes, as `module:Class.member`."""
    module = import_module(module_name)
    yield f"{module_name}:"
    names = set(getattr(module, "__all__", ()))
    for node in ast.parse(inspect.getsource(module)).body:
        match node:
            case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name) | ast.ClassDef(name=name):
                names.add(name)
            case ast.AnnAssign(target=ast.Name(id=name)) | ast.TypeAlias(name=ast.Name(id=name)):
                names.add(name)
    for name in sorted(name for name in names if not name.startswith("_")):
        yield f"{module_name}:{name}"
        yield from (f"{module_name}:{name}.{member}" for member in sorted(_members(getattr(module, name))))


def signature(name: str) -> dict[str, Any] | None:
    """Return how to call the object with this name; None for a value.

    Raises:
        AttributeError, ImportError: it does not exist.
    """
    owner, _, member = name.rpartition(".")
    if ":" in owner and member in _members(kind := pkgutil.resolve_name(owner)):
        found: Any = getattr(kind, member, None)
    else:
        found = pkgutil.resolve_name(name)
    if get_origin(found) or isinstance(found, EnumType):  # Programs do not call annotations and enums.
        return None
    try:
        declared = inspect.signature(found, annotation_format=Format.FORWARDREF).parameters
    except TypeError, ValueError:
        return None
    parameters = [each for each in declared.values() if each.name not in {"self", "_"}]
    return {
        "is_async": inspect.iscoroutinefunction(found),
        "parameters": [(each.name, each.kind.name, each.default is each.empty) for each in parameters],
    }


def _members(kind: Any) -> set[str]:
    """Return the public members of a class, also those that it only annotates or that its constructor sets."""
    names: set[str] = set()
    for each in kind.__mro__ if inspect.isclass(kind) else ():
        if str(each.__module__).startswith("conclave."):
            names |= {*vars(each), *get_annotations(each, format=Format.FORWARDREF)}
            for constructor in filter(inspect.isfunction, map(vars(each).get, ("__init__", "__post_init__"))):
                names |= {step.argval for step in dis.get_instructions(constructor) if step.opname == "STORE_ATTR"}
    return {name for name in names if not name.startswith("_")}


def _keys(place: str, kind: Any) -> Iterator[str]:
    """Yield the keys of a type and of the types within it, and say which ones may be left out."""
    kind = getattr(kind, "__value__", kind)  # of a `type` alias
    if get_origin(kind) is None and inspect.isclass(kind) and issubclass(kind, Struct):
        for field in structs.fields(kind):
            key = f"{place} {field.encode_name}"
            yield from [key] if field.required else [key, f"{key} (optional)"]
            yield from _keys(key, field.type)
    else:
        for inner in get_args(kind):
            yield from _keys(place, inner)


if __name__ == "__main__":
    python = {name: signature(name) for module in sys.argv[1:] for name in python_names(module)}
    recording = {kind: sorted(set(names())) for kind, names in NAMED.items()}
    json.dump({**recording, "python": python, "program": import_module("conclave").__file__}, sys.stdout)
