"""From a location to the target that policies judge: the normal path, and the same request at other routes.

Engines declare both (`Engine.spellings`, `Engine.same_routes`); `core/policy/targets.py` has the result.
"""

from collections.abc import Callable, Iterator, Mapping
from functools import cache
from typing import Final

from msgspec import Struct, structs

from conclave.core.context.plans import Plan
from conclave.core.policy.targets import Fold, Slash, Target, as_target
from conclave.core.routing.locations import Location
from conclave.core.routing.mounts import is_system_path
from conclave.core.routing.router import Router
from conclave.core.state.router_cache import router_for
from conclave.core.state.view import StateView
from conclave.sdk.engine import PLACEHOLDER, Engine, Match, MountContext, Operation, compile_pattern
from conclave.sdk.errors import InvalidRequest, UnsupportedOperation
from conclave.sdk.fields.bodies import reject_long
from conclave.sdk.fields.decoded import placeholder_values

PATH_CHARACTERS_MAX: Final = 80_000
"""Limit of a path in a body, because each segment is normalised. No request line has one as long, and so no lease."""
PATH_SEGMENTS_MAX: Final = 1024
"""Each is normalised again for each operation and route. No mount and no stored path together have as many."""
_TWINS: Final = {Operation.READ: Operation.UPDATE, Operation.UPDATE: Operation.READ}


class Normal(Struct, frozen=True):
    """A request's place in its normal spelling, with the values that its handler gets."""

    location: Location
    arguments: Mapping[str, str]
    target: Target


def normal_of(view: StateView, location: Location, match: Match, typed_path: str = "") -> Normal:
    """Normalise the placeholders of a matched route. `typed_path` is the client's, if the location is normal already."""
    mount, declared = location.mount, match.declaration
    assert mount is not None, "only mounts have routes"
    values, arguments = dict(match.arguments), dict(match.arguments)
    normalizers, inner, slash = {}, {}, Slash.MATTERS
    for name, spelling in declared.spellings:
        typed = values[name]
        normalize = spelling.chosen_by(view.mount_storage(mount.uuid)) if spelling.chosen_by else spelling.normalize
        values[name] = normalize(typed.strip("/") if spelling.trims_slashes else typed) or typed
        if spelling.path_in and not is_system_path(path := spelling.path_in(values[name])):
            inner[name] = as_target(target_at(view, path))
            values[name] = inner[name].path + values[name].removeprefix(path)
        arguments[name] = typed if spelling.keeps_typed else values[name]
        if normalize is not str:
            normalizers[name] = normalize
        if spelling.trims_slashes and declared.pattern.endswith(f"{{{name}...}}"):
            slash = Slash.TRIMMED if (typed_path or location.path).endswith("/") else Slash.OMITTED
    relative_path = _filled(declared.pattern, values)
    if declared.operation.is_listing:
        relative_path = relative_path.rstrip("/") + location.relative_path[len(location.relative_path.rstrip("/")) :]
    if relative_path != location.relative_path:
        location = Location(mount.path + relative_path, mount, relative_path, location.namespace)
    folds: dict[int, Fold] = {}
    for name, span in _spans(mount.path, declared.pattern, values) if normalizers or inner else ():
        if name in normalizers:
            folds |= {index: Fold(normalizers[name], index == span[0], index == span[-1]) for index in span}
        if name in inner:
            folds |= {span[0] + index: fold for index, fold in inner[name].folds.items()}
    return Normal(location, arguments, Target(location.path, folds, slash))


def target_at(view: StateView, path: str, operation: Operation | None = None) -> str | Target:
    """Return the target of a path in a namespace or below it, without other routes."""
    route = route_at(view, path, operation)
    if route is None or not route[3].declaration.spellings:
        return path
    below, location, _, match = route
    return normal_of(below, location, match).target.below(path.removesuffix(location.path))


def normal_scope(view: StateView, path: str) -> str:
    """Return the path of a lease-count quota as leases have it. It may end in `*`."""
    start = path.removesuffix("*")
    return as_target(target_at(view, start)).path + path.removeprefix(start)


def route_at(
    view: StateView, path: str, operation: Operation | None
) -> tuple[StateView, Location, Engine, Match] | None:
    """Return the route of a path in a namespace or below it; None also if it is sealed, or its engine not imported yet."""
    check_path_length(path)
    namespace, within = view.namespaces.descend(view.namespace, path)
    below = view if namespace.id == view.namespace.id else view.within(namespace)
    location = Location(within) if below.is_sealed else router_at(below, within).locate(within, namespace)
    engine = None if location.mount is None or below.is_loading(location.mount) else below.engine_of(location.mount)
    match = None if engine is None else match_of(engine, location.relative_path, operation)
    return None if engine is None or match is None else (below, location, engine, match)


def check_path_length(path: str) -> None:
    """Raise `InvalidRequest` for a path from a body that is too long to name anything."""
    if len(path) > PATH_CHARACTERS_MAX:
        raise InvalidRequest(f"a path or a lease id has at most {PATH_CHARACTERS_MAX} characters")
    if path.count("/") >= PATH_SEGMENTS_MAX:
        raise InvalidRequest(f"a path or a lease id has at most {PATH_SEGMENTS_MAX} segments")


def match_of(engine: Engine, relative_path: str, operation: Operation | None) -> Match | None:
    """Return the route of a path for an operation, or else for any operation."""
    if operation is not None:
        try:
            return engine.match(relative_path.rstrip("/") if operation.is_listing else relative_path, operation)
        except UnsupportedOperation:
            pass
    first = next(iter(engine.declarations_of(relative_path)), None)
    return None if first is None else engine.match(relative_path, first.operation)


def with_other_routes(plan: Plan, view: StateView, new_context: Callable[[], MountContext]) -> str | Target:
    """Return the target of a request with the routes that serve it, too. They are only worked out if a rule grants it."""
    location, is_listing = plan.location, plan.declaration is not None and plan.declaration.operation.is_listing
    path = location.relative_path.rstrip("/") if is_listing else location.relative_path
    found = None if plan.engine is None else plan.engine.same_routes_of(path)
    if found is None:
        return plan.target or location.path
    pattern, values, patterns = found
    others = cache(lambda: list(_others(plan, view, new_context(), values, patterns)))
    names, starts = _names(location, pattern, values), _starts(location, pattern, values)
    own, needs_sudo = plan.target or Target(location.path), plan.declaration is not None and plan.declaration.sudo
    return structs.replace(own, names=names, starts=starts, needs_sudo=needs_sudo, others=others)


def _others(
    plan: Plan, view: StateView, ctx: MountContext, values: Mapping[str, str], patterns: tuple[str, ...]
) -> Iterator[Target]:
    engine, location, mount = plan.engine, plan.location, plan.location.mount
    assert engine is not None, "only engines have routes"
    assert mount is not None, "as above"
    assert plan.declaration is not None, "as above"
    if plan.declaration.fields is not None:
        reject_long(ctx.request.body, plan.declaration.fields)
    operation, seen = ctx.request.operation, {location.relative_path}
    is_use = patterns in engine.using_routes
    values = {**placeholder_values(ctx.request, plan.declaration), **values}
    for named in (values, *engine.other_names(ctx, location.relative_path, values)):
        for pattern in patterns:
            if not all(named.get(name) for name, _ in PLACEHOLDER.findall(pattern)):
                continue
            path = _filled(pattern, named)
            check_path_length(path)
            match = match_of(engine, path, operation) if compile_pattern(pattern).fullmatch(path) else None
            if path in seen or match is None or match.declaration.operation is not operation:
                continue
            seen.add(path)
            normal = normal_of(view, Location(mount.path + path, mount, path, location.namespace), match)
            spelled = compile_pattern(pattern).fullmatch(normal.location.relative_path)
            normal_values = spelled.groupdict() if spelled else named
            names = _names(location, pattern, normal_values)
            general = [span[0] for name, span in _spans(mount.path, pattern, normal_values) if name.startswith("_")]
            declared = _names(location, match.declaration.pattern, match.arguments)
            yield structs.replace(
                normal.target,
                names={index: name for index, name in names.items() if index not in general},
                starts=_starts(location, pattern, named),
                needs_sudo=match.declaration.sudo,
                literals=tuple(declared.keys() - names.keys()),
                is_use=is_use,
                is_singleton=is_singleton(engine, pattern),
                twin=_twin(engine, path, operation) if is_use else None,
            )
    if write := engine.included_write(ctx, location.relative_path):
        path, names = _filled(write.pattern, values), _names(location, write.pattern, values)
        target = Target(mount.path + path, names=names, fields=write.fields, needs_grant=write.needs_grant)
        yield structs.replace(target, operation=Operation.UPDATE)
        if write.needs_grant and engine.exists(ctx, path) is False:
            yield structs.replace(target, operation=Operation.CREATE)


def is_singleton(engine: Engine, route: str) -> bool:
    """Tell whether a route stands for one object, unlike `identity/group`, where the body names it."""
    return "{" not in route and any(each.operation is Operation.READ for each in engine.declarations_of(route))


def _twin(engine: Engine, path: str, operation: Operation) -> Operation | None:
    twin = _TWINS.get(operation)
    return twin if any(each.operation is twin for each in engine.declarations_of(path)) else None


def router_at(view: StateView, path: str) -> Router:
    """Return a router for one path. That of the root namespace is always cached."""
    return router_for(view, path) if view.namespace.id else view.router


def _filled(pattern: str, values: Mapping[str, str]) -> str:
    return PLACEHOLDER.sub(lambda found: values[found[1]], pattern)


def _names(location: Location, pattern: str, values: Mapping[str, str]) -> dict[int, str]:
    assert location.mount is not None, "only mounts have routes"
    return {index: values[name] for name, span in _spans(location.mount.path, pattern, values) for index in span}


def _starts(location: Location, pattern: str, values: Mapping[str, str]) -> dict[str, int]:
    assert location.mount is not None, "only mounts have routes"
    return {name: span[0] for name, span in _spans(location.mount.path, pattern, values)}


def _spans(mount_path: str, pattern: str, values: Mapping[str, str]) -> Iterator[tuple[str, range]]:
    """Yield each placeholder that is a whole segment of its pattern, with the indexes of its segments in the path."""
    index = mount_path.count("/")
    for segment in pattern.split("/"):
        count = _filled(segment, values).count("/") + 1
        if found := PLACEHOLDER.fullmatch(segment):
            yield found[1], range(index, index + count)
        index += count
