"""Finds the object that a question names, and all requests that read, change or delete it.

A *question* is a request to `sys/access`, such as "who can delete secret/shop/db?". Its operation is the *effect* that it
asks about. Several requests of the API can have that effect, and the answer must consider all of them:

    delete secret/shop/db          ->  delete at data/ and metadata/; update at delete/ and destroy/
    update sys/policies/acl/Admin  ->  update at sys/policies/acl/admin and sys/policy/admin
    update auth/userpass/users/bob ->  the same path, and those below it: password and policies

Most other routes come from `Engine.same_routes`. It has *groups* of patterns that serve the same request, such as
`entity/id/{id}` and `entity/name/{name}`, so that a *guard* (a restricting rule, such as a `deny`) on one holds at the
others. The ACL goes from a request to its group. This module goes the other way: it finds each group that has a route of
the object, and takes the requests that are served by that group.

The `Reader` reads only what the asking client may see (`access/reader.py`). Its notes say what an answer leaves out.
"""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from msgspec import Struct, structs

from conclave.audit_logs.search.spellings import KV_ROUTES, MEANT
from conclave.client.spelling import nearest
from conclave.core.context.equivalents import judged, permits
from conclave.core.context.targets import located, match_of, normal_of
from conclave.core.request.inner_reads import InnerRead
from conclave.core.routing.locations import Location
from conclave.core.routing.mounts import Mount
from conclave.core.state.view import StateView
from conclave.sdk.engine import PLACEHOLDER, Declaration, Engine, Operation, compile_pattern
from conclave.sdk.errors import RequestError
from conclave.system.access.objects.existence import existence
from conclave.system.access.paths import Resolved, resolve
from conclave.system.access.reader import Reader

ANY: Final = "+"
"""In a route, a segment that the question does not determine."""
_BY_BODY: Final = {
    ("identity", "entity", "read"): ("lookup/entity",),
    ("identity", "group", "read"): ("lookup/group",),
    ("identity", "entity", "update"): ("entity/merge",),
    ("identity", "entity", "delete"): ("entity/merge", "entity/batch-delete"),
}
"""Updates whose body names an object, by engine, kind of object and effect. Their handlers check the guards."""


class _Candidate(NamedTuple):
    """A request that may have an effect on an object."""

    path: str  # within the mount
    operation: str
    fields: Mapping[str, str]  # that name the object, if the path does not


class Object(Struct, frozen=True):
    """What a question is about."""

    request: Resolved  # as it was asked
    routes: list[Resolved]  # the served requests with that effect, the asked one first; a path can have `ANY`
    exists: bool | None = None  # None if that is unknown, or the client may not know it
    doubt: str = ""  # a sentence, if the path may be a mistake
    is_mistake: bool = False  # whether a mistake is likely: no route serves the path, or it resembles another name


async def object_of(reader: Reader, path: str, operation: str = "") -> Object:
    """Return the object of a path in the reader's namespace or below it; without an operation, with all its routes.

    The reader notes the routes that cannot be worked out. A last slash names a folder, and a last `*` any rest.

    Raises:
        InvalidRequest: see `resolve`.
    """
    view, location = located(reader.view, path)
    await view.load_engines([location.mount] if location.mount else [])
    operations = [operation] if operation else KV_ROUTES  # Its keys are all effects: read, update, delete and list.
    asked = [resolve(reader.ctx, path, each) for each in operations]
    request = _first_served(asked)
    view, location = located(reader.view, request.path)
    mount = location.mount
    engine = None if mount is None else view.engine_of(mount)
    if mount is None or engine is None:
        return Object(request, [], doubt=request.problem + await _near_mount(reader, request), is_mistake=True)
    routes = _Routes(reader, request, mount, engine)
    served = routes.of_all(asked)
    is_wide = path.endswith(("/", "*"))  # The path stands for many objects, so it need not be a route itself.
    if not served and not is_wide:
        return Object(request, [], doubt=request.problem, is_mistake=True)
    asks_for_listing = bool(operation) and request.operation.is_listing
    if is_wide and not asks_for_listing:
        routes.note_unchecked(location.relative_path.rstrip("*"))
    if path.endswith("*"):
        return Object(request, served)
    is_folder = request.operation.is_listing or path.endswith("/")
    return await routes.with_existence(Object(request, served), view, is_folder=is_folder)


def _first_served(asked: list[Resolved]) -> Resolved:
    """Return the first request that a route serves, or else the first of all."""
    return next((each for each in asked if not each.problem), asked[0])


async def _near_mount(reader: Reader, request: Resolved) -> str:
    """Return a sentence that suggests a mount with a similar path; "" if there is none, or the client may not list mounts."""
    there = await reader.at(request.view) if not request.view.is_sealed else None
    if there is None or not permits(there.ctx, "sys/mounts", Operation.READ, {}):
        return ""
    first = request.whole_path.removeprefix(request.view.namespace.path).partition("/")[0] + "/"
    paths = [each.path for each in there.view.router.mounts]
    near = await there.ctx.in_thread(partial(nearest, first, paths))
    return f" Did you mean {near!r}?" if near else ""


class _Routes:
    """The routes of one mount.

    Attributes:
        start: the mount's path as seen from the namespace of the question, such as "team/secret/".
    """

    def __init__(self, reader: Reader, request: Resolved, mount: Mount, engine: Engine) -> None:
        self._reader = reader
        self._view = request.view
        self._mount = mount
        self._engine = engine
        self.start = request.view.namespace.path.removeprefix(reader.view.namespace.path) + mount.path

    def normal(self, request: Resolved) -> str:
        """Return a request's path within the mount, in the normal spelling, which policies and the audit log see."""
        path = request.path[len(self.start) :]
        if match := match_of(self._engine, path, request.operation):
            location = Location(self._mount.path + path, self._mount, path, self._view.namespace)
            return normal_of(self._view, location, match).location.relative_path
        return path

    def of_all(self, asked: Iterable[Resolved]) -> list[Resolved]:
        """Return the served requests that have the effect of an asked one, each once."""
        served = {(each.path, each.operation): each for request in asked for each in self._of(request)}
        return list(served.values())

    def note_unchecked(self, start: str) -> None:
        """Note the other routes to the objects below the start of a path. Those of a kv-v2 mount are all checked."""
        # Here and in `_beside`, `start` is within the mount, such as "entity/name/". `self.start` is the mount's own path.
        if self._mount.engine_key == "kv-v2":
            return
        if others := self._beside(start):
            self._reader.note(f"These routes can name the same objects, but are not checked: {', '.join(others)}.")

    async def with_existence(self, found: Object, view: StateView, *, is_folder: bool) -> Object:
        """Add whether an object exists, and a doubt if it does not. `view` is that of the mount's namespace."""
        request = found.request
        relative = self.normal(request)
        if relative and is_folder:
            relative = relative.removesuffix("/") + "/"
        operation = Operation.READ if is_folder else request.operation
        exists, near = await existence(await self._reader.at(view), self._mount, self._engine, relative, operation)
        if exists or exists is None:  # None means unknown, which is no reason for a doubt.
            return structs.replace(found, exists=exists)
        if is_folder:
            kind = "folder"
        elif self._mount.engine_key in ("kv", "kv-v2"):
            kind = "secret"
        else:
            kind = "object"
        if not near:
            hint = "Check its spelling."
        elif near == f"{relative}/":
            hint = "It is a folder, and this leaves out what is in it."
        else:
            hint = f"Did you mean {self.start + near!r}?"
        doubt = f"There is no {kind} at {request.path!r} now. {hint}"
        return structs.replace(found, exists=False, doubt=doubt, is_mistake=bool(near))

    def _of(self, asked: Resolved) -> Iterator[Resolved]:
        """Yield the served requests that have the effect of the asked one, that one first."""
        for path, operation, fields in self._candidates(self.normal(asked), asked.operation):
            if operation != asked.operation and not self._counts_unasked(operation, path):
                continue
            found = resolve(self._reader.ctx, self.start + path, operation, is_exact=True)
            if not found.declaration:
                continue
            normal = self.start + self.normal(found)
            whole = self._reader.view.namespace.path + normal
            # With the routes `keys/{name}` and `keys/import`, the path `keys/+` must not stand for `keys/import`.
            # `besides` lists such exceptions.
            siblings = self._siblings(found.declaration) if normal.endswith(f"/{ANY}") else ()
            besides = tuple(whole.removesuffix(ANY) + each for each in siblings)
            yield structs.replace(found, path=normal, whole_path=whole, fields=fields, besides=besides)

    def _counts_unasked(self, operation: str, path: str) -> bool:
        """Tell whether an operation at a path belongs to the answer, although the question names another operation."""
        # A question about "update" also brings up "patch", "create" and "recover" (`MEANT`). The answer leaves out a
        # recovery, and has a create only where the write may need that capability.
        if operation == "recover":
            return False
        if operation == "create":
            return self._is_new(path)
        return True

    def _beside(self, start: str) -> list[str]:
        """Return the routes to the objects below the start of a path that do not have this start."""
        found: set[str] = set()
        for group in self._engine.route_groups():
            inside = {each for each in group if _may_start_with(each, start)}
            if inside:
                found.update(_filled(each, {}) for each in group if each not in inside)
        return sorted(self.start + each for each in found)

    def _siblings(self, declared: Declaration) -> set[str]:
        """Return the literal segments that other routes have in place of a last placeholder."""
        folder = _filled(declared.pattern, {}).removesuffix(ANY)
        others = (_filled(each.pattern, {}) for each in self._engine.declarations())
        return {each.removeprefix(folder) for each in others if each.startswith(folder)} - {ANY}

    def _candidates(self, path: str, effect: Operation) -> Iterator[_Candidate]:
        """Yield the requests that may have an effect on the object at a path, whether they are served or not."""
        operations = self._operations_with(path, effect)
        same = [(path, {}), *self._same_requests(path, effect)]  # each path, with the fields that name the object
        for other, fields in same:
            for operation in operations:
                yield _Candidate(other, operation, fields)
        if self._mount.engine_key == "kv-v2":
            yield from _kv_candidates(path, effect)
        elif effect in ("update", "delete"):
            for other, _ in same:
                yield from self._writes_below(other, effect)
        # Routes such as `entity/merge` take the object in their body. They get the fields of the first path that has any.
        naming_fields = next((fields for _, fields in same if fields), None)
        if naming_fields:
            kind = path.partition("/")[0]
            for route in _BY_BODY.get((self._mount.engine_key, kind, effect), ()):
                yield _Candidate(route, "update", naming_fields)

    def _operations_with(self, path: str, effect: Operation) -> Iterable[str]:
        """Return the operations that have this effect at a path: for "update", also a patch, a create and a recovery."""
        # Some routes use their object without changing it, as to issue credentials. There, a read and an update do the same.
        is_use = self._group_of(path) in self._engine.using_routes
        if is_use and effect in ("read", "update"):
            return effect, "read", "update"
        return MEANT.get(effect, (effect,))

    def _same_requests(self, typed: str, effect: Operation) -> Iterator[tuple[str, Mapping[str, str]]]:
        """Yield each other path of a request, with the fields that name the object if that path does not.

        For `entity/name/kate`, the names are {"name": "kate"} and {"id": "8f2a"}. So `entity/id/{id}` gives
        `entity/id/8f2a`. The route `entity` has no placeholder, so it comes with both names as its fields.
        """
        path = typed.rstrip("/") if effect.is_listing else typed
        match = self._engine.same_routes_of(path)
        has_many = typed.endswith(("/", "*")) and not effect.is_listing
        if match is None or has_many:
            return
        _, name_in_path, _ = match
        names = [name_in_path, *self._other_names(path, name_in_path, effect)]
        ending = typed.removeprefix(path)  # the final slash of a listing, or empty
        for group, pattern in self._routes_grouped_with(path):
            placeholders = _placeholders(pattern)
            fitting_names = _with_value_for(placeholders, names)
            # If no name fits the pattern, it is tried once, with `ANY` for each placeholder.
            for values in fitting_names or [{}]:
                other = _filled(pattern, values)
                if other == path or not self._is_served_by(group, other):
                    continue
                if not placeholders:  # The route has no placeholder, so its body must name the object.
                    yield other + ending, _as_fields(names)
                elif fitting_names or not name_in_path:  # A name is filled in, or the question names no object either.
                    yield other + ending, {}
                else:  # The route needs a name of the object that is unknown here, such as its id.
                    self._reader.note(f"{self.start}{other} can name the same object, but is not checked.")

    def _routes_grouped_with(self, path: str) -> Iterator[tuple[tuple[str, ...], str]]:
        """Yield each group that has a route for a path, once with each of its patterns."""
        for group in self._engine.route_groups():
            if any(compile_pattern(each).fullmatch(path) for each in group):
                for pattern in group:
                    yield group, pattern

    def _is_served_by(self, group: tuple[str, ...], path: str) -> bool:
        """Tell whether a path is served as one of a group. With a name filled in, it may belong to another route."""
        return self._group_of(path) == group and bool(self._engine.declarations_of(path))

    def _group_of(self, path: str) -> tuple[str, ...] | None:
        """Return the patterns that serve the same request as a path; None if it is in no such group."""
        match = self._engine.same_routes_of(path)
        if match is None:
            return None
        _, _, group = match
        return group

    def _other_names(self, path: str, values: Mapping[str, str], effect: Operation) -> list[Mapping[str, str]]:
        if type(self._engine).other_names is Engine.other_names:  # Without an override, no object has a second name.
            return []
        if not permits(self._reader.ctx, self.start + path, Operation.READ, {}):
            self._reader.note(f"Other names of {self.start}{path} are not checked: your token may not read it.")
            return []
        ctx = InnerRead(self._view, self._reader.ctx.runtime, self._mount, path, effect)
        return list(self._engine.other_names(ctx, path, values))

    def _writes_below(self, path: str, effect: Operation) -> Iterator[_Candidate]:
        """Yield the writes to a part of an object, such as `users/bob/password`, without those that only use the object."""
        engine = self._engine
        match = match_of(self._engine, path, effect)
        if match is None or not match.declaration.pattern.endswith("}"):  # The path does not end in an object's name.
            return
        below_object = _filled(match.declaration.pattern, {}) + "/"
        operations = ("update", "patch", "delete") if effect is Operation.UPDATE else (effect,)
        for each in engine.declarations():
            pattern = _filled(each.pattern, {})
            is_change = each.writes and not engine.only_uses(each.pattern)
            if pattern.startswith(below_object) and each.operation in operations and is_change:
                yield _Candidate(f"{path}/{pattern.removeprefix(below_object)}", each.operation, {})

    def _is_new(self, path: str) -> bool:
        """Tell whether a write may create a record, as far as the client may know, and so need the capability `create`."""
        with suppress(RequestError):
            # `check_existence` is None if no route serves the path. It returns None if the route has no such check.
            _, _, check_existence = judged(self._reader.ctx, self.start + path, Operation.UPDATE, {})
            exists = check_existence() if check_existence else None
            if exists is None:  # A create and an update are the same here.
                return False
            # The answer must not reveal to a client that may not read the record whether it exists.
            is_known_to_exist = exists and permits(self._reader.ctx, self.start + path, Operation.READ, {})
            return not is_known_to_exist
        return False


def _kv_candidates(path: str, effect: Operation) -> Iterator[_Candidate]:
    """Yield the requests for a secret in a kv-v2 mount. To read its metadata is not to read the secret."""
    section, _, name = path.partition("/")
    if section == "data" or (section == "metadata" and effect is not Operation.READ):
        for folder, operation in KV_ROUTES.get(effect, ()):
            yield _Candidate(f"{folder}/{name}", operation, {})


def _may_start_with(pattern: str, start: str) -> bool:
    """Tell whether a route's path can have this start, judging by the text before its first placeholder."""
    literal = pattern.partition("{")[0]
    has_placeholder = "{" in pattern
    return literal.startswith(start) or (has_placeholder and start.startswith(literal))


def _placeholders(pattern: str) -> set[str]:
    return {name for name, _ in PLACEHOLDER.findall(pattern)}


def _with_value_for(placeholders: set[str], names: list[Mapping[str, str]]) -> list[Mapping[str, str]]:
    return [each for each in names if any(map(each.get, placeholders))]


def _as_fields(names: list[Mapping[str, str]]) -> dict[str, str]:
    """Merge the names of an object; the first value of each key wins."""
    fields: dict[str, str] = {}
    for name in reversed(names):
        fields |= {key: value for key, value in name.items() if value}
    return fields


def _filled(pattern: str, values: Mapping[str, str]) -> str:
    return PLACEHOLDER.sub(lambda found: values.get(found[1]) or ANY, pattern)
