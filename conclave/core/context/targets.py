"""From a request's path to the `Target` that policies judge.

A `deny` must hold under every spelling of an object's name, and at every route to the object. Engines declare these
alternatives, and this module applies them to a request. `core/policy/targets.py` explains the fields of a `Target`. A
*placeholder* is a variable in a route's pattern, such as `{name}`, and a *segment* is a part of a path between slashes.

**Policies see the normal spelling** (`normal_of`). With `Spelling("role/{name}", str.lower)`, a request for `role/Prod` is
one for `role/prod`. The target also has a *fold* for that segment: the function that normalises it. The ACL applies the fold
to the paths of rules, too, so that a rule may use any spelling there.

    policy a: read on auth/approle/*; deny on auth/approle/role/PROD
    read auth/approle/role/Prod: denied

**Policies see every route of a request** (`with_other_routes`). `Engine.same_routes` has groups such as `group`,
`group/id/{id}` and `group/name/{name}`. Each pattern is filled in with the values from the request's path and body, and with
those from `Engine.other_names`, such as the name for an id. `core/policy/other_routes.py` says which rules there count.

    policy a: read on identity/*; deny on identity/group/name/LEADS
    read identity/group/id/ID: denied
"""

from collections.abc import Callable, Iterator, Mapping
from functools import cache
from typing import Final

from msgspec import Struct, structs

from conclave.core.context.plans import Plan
from conclave.core.policy.targets import GUESSED, Fold, Slash, Target, as_target
from conclave.core.routing.locations import Location
from conclave.core.routing.mounts import Mount, is_system_path
from conclave.core.routing.router import Router
from conclave.core.state.router_cache import router_for
from conclave.core.state.view import StateView
from conclave.sdk.engine import PLACEHOLDER, Engine, Match, MountContext, Operation, Spelling, compile_pattern
from conclave.sdk.errors import InvalidRequest, UnsupportedOperation
from conclave.sdk.fields.bodies import reject_long
from conclave.sdk.fields.decoded import placeholder_values

PATH_CHARACTERS_MAX: Final = 80_000
"""Limit of a path in a request's body, because each segment is normalised. No request line has a path this long, so no
lease id does either."""
PATH_SEGMENTS_MAX: Final = 1024
"""Limit of such a path's segments, because each is normalised again for each operation and route. A mount's path and a
stored path together never have this many."""
SHORT_CHARACTERS_MAX: Final = PATH_SEGMENTS_MAX // 2
"""Up to this size of path and body together, the ACL may skip a request's other routes if no rule could deny them
(`_first_segments`). A longer request may exceed a limit that is only checked while those routes are worked out."""
_TWINS: Final = {Operation.READ: Operation.UPDATE, Operation.UPDATE: Operation.READ}


class Normal(Struct, frozen=True):
    """A request's place in its normal spelling, with the values that its handler gets."""

    location: Location
    arguments: Mapping[str, str]
    target: Target


def normal_of(view: StateView, location: Location, match: Match, typed_path: str = "") -> Normal:
    """Normalise the placeholders of a matched route.

    Args:
        typed_path: the path as the client sent it, if `location` is already normalised. It only tells whether the client
            sent a final slash.
    """
    mount = location.mount
    declared = match.declaration
    assert mount is not None, "only mounts have routes"
    values = dict(match.arguments)
    arguments = dict(match.arguments)
    folds_by_name = {}
    slash = Slash.MATTERS
    for name, spelling in declared.spellings:
        values[name], folds_by_name[name] = _normal_name(view, mount, spelling, values[name])
        if not spelling.keeps_typed:
            arguments[name] = values[name]
        # If this placeholder ends the route, "a/" and "a" are one path. The target notes which of them the client has sent.
        if spelling.trims_slashes and declared.pattern.endswith(f"{{{name}...}}"):
            slash = Slash.TRIMMED if (typed_path or location.path).endswith("/") else Slash.OMITTED
    path = _filled(declared.pattern, values)
    if declared.operation.is_listing:  # It keeps the slashes that the client has sent.
        path = path.rstrip("/") + location.relative_path[len(location.relative_path.rstrip("/")) :]
    spans = _spans(mount.path, declared.pattern, values) if declared.spellings else {}
    # `folds_by_name` counts segments from the start of each placeholder, but a target counts from the start of the path.
    folds = {span[0] + at: fold for name, span in spans.items() for at, fold in folds_by_name.get(name, {}).items()}
    if path != location.relative_path:
        location = Location(mount.path + path, mount, path, location.namespace)
    return Normal(location, arguments, Target(location.path, folds, slash))


def _normal_name(view: StateView, mount: Mount, spelling: Spelling, typed: str) -> tuple[str, dict[int, Fold]]:
    """Return a placeholder's normal value, and the fold of each of its segments."""
    normalize = spelling.chosen_by(view.mount_storage(mount.uuid)) if spelling.chosen_by else spelling.normalize
    # A name whose normal spelling would be empty stays as it was typed.
    value = normalize(typed.strip("/") if spelling.trims_slashes else typed) or typed
    inner: Mapping[int, Fold] = {}
    # A name can start with the path of another request: the lease id "database/creds/App/ID" starts with
    # "database/creds/App". That part gets the normal spelling and the folds of its own route.
    if spelling.path_in and not is_system_path(path := spelling.path_in(value)):
        target = as_target(target_at(view, path))
        value = target.path + value.removeprefix(path)
        inner = target.folds
    last = value.count("/")
    # `str` is the default, which changes no name. A fold is also told whether its segment is the name's first, and its last.
    folds = {} if normalize is str else {at: Fold(normalize, at == 0, at == last) for at in range(last + 1)}
    return value, {**folds, **inner}


def target_at(view: StateView, path: str) -> str | Target:
    """Return the target of a path in a namespace or below it, without other routes.

    A plain string is the target of a path without other spellings. This does not wait for a plugin to be loaded. Until then,
    its spellings are unknown, so each segment below its mount gets the lenient fold `GUESSED`.
    """
    below, location = located(view, path)
    if location.mount is None:
        return path
    if (engine := below.engine_of(location.mount)) is None:
        first = path.removesuffix(location.relative_path).count("/")
        return Target(path, dict.fromkeys(range(first, path.count("/") + 1), GUESSED))
    if (match := match_of(engine, location.relative_path, None)) is None or not match.declaration.spellings:
        return path
    return normal_of(below, location, match).target.below(path.removesuffix(location.path))


def normal_scope(view: StateView, path: str) -> str:
    """Return the path of a lease-count quota in the normal spelling, which leases have. It may end in `*`."""
    start = path.removesuffix("*")
    return as_target(target_at(view, start)).path + path.removeprefix(start)


def located(view: StateView, path: str) -> tuple[StateView, Location]:
    """Return a view of the namespace that a path leads into, and the path's location there.

    The path starts at the namespace of `view`. In a sealed namespace, the location has no mount.
    """
    check_path_length(path)
    namespace, within = view.namespaces.descend(view.namespace, path)
    below = view if namespace.id == view.namespace.id else view.within(namespace)
    return below, Location(within) if below.is_sealed else router_at(below, within).locate(within, namespace)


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
    """Return the target of a request with its other routes. They are only worked out if a rule covers the request."""
    engine = plan.engine
    declared = plan.declaration
    location = plan.location
    assert engine is not None, "only engines have routes"
    assert declared is not None, "the plan has a route"
    path = location.relative_path.rstrip("/") if declared.operation.is_listing else location.relative_path
    if (found := engine.same_routes_of(path)) is None:
        return plan.target or location.path
    # The pattern that fits the path, the values of its placeholders, and all patterns of its group in `Engine.same_routes`.
    pattern, values, group = found

    # This keeps the result of `others`. With `functools.cache`, each request would build a wrapper.
    known: list[Target] | None = None

    def others() -> list[Target]:
        nonlocal known
        if known is None:
            ctx = new_context()
            if declared.fields is not None:
                reject_long(ctx.request.body, declared.fields)
            routes = _OtherRoutes(view, ctx, engine, location, {**placeholder_values(ctx.request, declared), **values})
            known = [*routes.of_same_request(group), *routes.of_included_write()]
        return known

    names = _names(location, pattern, values)
    starts = _starts(location, pattern, values)
    own = plan.target or Target(location.path)
    # `near` has the prefixes of the other routes' paths. If no rule could deny a path with such a prefix, the ACL does not
    # call `others`. An empty tuple disables that shortcut.
    firsts = _first_segments(type(engine), group)  # type: ignore[arg-type]  # mypy doubts that a class is hashable.
    near = tuple(location.mount_path + each for each in firsts)
    if near and len(path) + len(new_context().request.body) > SHORT_CHARACTERS_MAX:
        near = ()  # It may exceed a limit that `others` checks.
    # A wider route may serve the path, as that of all mounts serves `sys/mounts/auth/NAME`.
    if declared.pattern != pattern:
        own = structs.replace(own, literals=_literals(location, declared.pattern, plan.arguments, names))
    return structs.replace(own, names=names, starts=starts, needs_sudo=declared.sudo, others=others, other_starts=near)


@cache
def _first_segments(engine: type[Engine], group: tuple[str, ...]) -> frozenset[str]:
    """Return the literal starts of a group's paths; none if they have other spellings, or the engine adds routes.

    For `group`, `group/id/{id}` and `group/name/{name}`, that is "group". If no rule could deny a path with such a start, the
    ACL skips working out the other routes. An empty result means that the starts are unknown, and disables this shortcut.
    """
    firsts = frozenset(pattern.split("/")[0].partition("{")[0] for pattern in group)
    is_folded = any(each.spellings and "{" in each.pattern.split("/")[0] for each in engine.declarations())
    adds_routes = engine.other_names is not Engine.other_names or engine.included_write is not Engine.included_write
    return frozenset() if is_folded or adds_routes or "" in firsts else firsts


class _OtherRoutes(Struct):
    view: StateView
    ctx: MountContext
    engine: Engine
    location: Location
    values: Mapping[str, str]  # of the placeholders, from the request's path and body

    def of_same_request(self, group: tuple[str, ...]) -> Iterator[Target]:
        """Yield each other path of the group that has all its values, and serves the request's operation."""
        engine = self.engine
        operation = self.ctx.request.operation
        own = self.location.relative_path
        seen = {own.rstrip("/") if operation.is_listing else own}
        # The request's own values come first, and then each other set that names the same object, such as its id.
        for values in (self.values, *engine.other_names(self.ctx, self.location.relative_path, self.values)):
            for pattern in (each for each in group if all(values.get(name) for name, _ in PLACEHOLDER.findall(each))):
                check_path_length(path := _filled(pattern, values))
                # The path may not fit its own pattern, as when a value with a slash fills a placeholder for one segment.
                match = match_of(engine, path, operation) if compile_pattern(pattern).fullmatch(path) else None
                if path not in seen and match is not None and match.declaration.operation is operation:
                    seen.add(path)
                    yield self._target(pattern, values, match, is_use=group in engine.using_routes)

    def _target(self, pattern: str, values: Mapping[str, str], match: Match, *, is_use: bool) -> Target:
        # `is_use`: a write at this route only uses its object, as signing uses a key. A read and an update of the path are
        # then one request, and `twin` names the other of these two operations.
        at = self.location
        path = _filled(pattern, values)
        normal = normal_of(self.view, Location(at.mount_path + path, at.mount, path, at.namespace), match)
        fits = compile_pattern(pattern).fullmatch(normal.location.relative_path)
        normal_values = fits.groupdict() if fits else values
        names = _names(at, pattern, normal_values)
        # A placeholder that starts with "_" does not name the object, as in transit's `export/{_kind}/{name}`.
        unnamed = [index for name, index in _starts(at, pattern, normal_values).items() if name.startswith("_")]
        return structs.replace(
            normal.target,
            names={index: name for index, name in names.items() if index not in unnamed},
            starts=_starts(at, pattern, values),
            needs_sudo=match.declaration.sudo,
            literals=_literals(at, match.declaration.pattern, match.arguments, names),
            is_use=is_use,
            is_singleton=is_singleton(self.engine, pattern),
            twin=_twin(self.engine, path, match.declaration.operation) if is_use else None,
        )

    def of_included_write(self) -> Iterator[Target]:
        """Yield the write that the request causes: kv's `rotate/a` writes `data/a`. It may have to create that first."""
        if write := self.engine.included_write(self.ctx, self.location.relative_path):
            path = _filled(write.pattern, self.values)
            names = _names(self.location, write.pattern, self.values)
            target = Target(self.location.mount_path + path, names=names, fields=write.fields)
            # With `needs_grant`, a rule must permit this write. Otherwise, its rules can only restrict the request.
            yield structs.replace(target, operation=Operation.UPDATE, needs_grant=write.needs_grant)
            # `exists` returns None for a path at which create and update are the same.
            if write.needs_grant and self.engine.exists(self.ctx, path) is False:
                yield structs.replace(target, operation=Operation.CREATE, needs_grant=True)


def is_singleton(engine: Engine, route: str) -> bool:
    """Tell whether a route stands for one object, unlike `identity/group`, where the body names it."""
    return "{" not in route and any(each.operation is Operation.READ for each in engine.declarations_of(route))


def _twin(engine: Engine, path: str, operation: Operation) -> Operation | None:
    """Return the other one of read and update, if the path serves that, too. See `Target.twin`."""
    twin = _TWINS.get(operation)
    return twin if any(each.operation is twin for each in engine.declarations_of(path)) else None


def router_at(view: StateView, path: str) -> Router:
    """Return a router that can locate this path. The root namespace's whole router is always cached, so it is used there."""
    return router_for(view, path) if view.namespace.id else view.router


def _filled(pattern: str, values: Mapping[str, str]) -> str:
    return PLACEHOLDER.sub(lambda found: values[found[1]], pattern)


def _names(location: Location, pattern: str, values: Mapping[str, str]) -> dict[int, str]:
    """Return `Target.names`: {2: "a/b", 3: "a/b"} for "a/b" in "sys/policy/{name...}"."""
    return {at: values[name] for name, span in _spans(location.mount_path, pattern, values).items() for at in span}


def _literals(
    location: Location, served: str, arguments: Mapping[str, str], names: Mapping[int, str]
) -> tuple[int, ...]:
    """Return `Target.literals`: the indexes of the segments that single out a route from the wider pattern that serves it.

    These belong to a placeholder of `served`, but not to the route's own `names`: "auth" in `sys/mounts/auth/NAME`.
    """
    return tuple(_names(location, served, arguments).keys() - names.keys())


def _starts(location: Location, pattern: str, values: Mapping[str, str]) -> dict[str, int]:
    """Return `Target.starts`: {"name": 2} for "sys/policy/{name...}"."""
    return {name: span[0] for name, span in _spans(location.mount_path, pattern, values).items()}


def _spans(mount_path: str, pattern: str, values: Mapping[str, str]) -> dict[str, range]:
    """Return the indexes of each placeholder's segments: 2 and 3 for "a/b" in "sys/policy/{name...}"."""
    spans = {}
    index = mount_path.count("/")
    for segment in pattern.split("/"):
        count = _filled(segment, values).count("/") + 1 if "{" in segment else 1
        if found := PLACEHOLDER.fullmatch(segment):
            spans[found[1]] = range(index, index + count)
        index += count
    return spans
