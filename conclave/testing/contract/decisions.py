"""The contract test of decisions, which walks all declared routes of a mount.

A client must not get around a policy by spelling a request differently. So requests with the same effect must get the same
*decision* from the policies: allowed or denied. A *guard* is a rule that restricts, as listed below.

The test sends a request as root, *variants* of it with other spellings, and a *control* with another meaning. If a variant
has the request's effect and the control has not, a guard on the request must hold for the variant, and the other way round:

* a `deny`, for each spelling of a name in the path, and for a field that gives that name instead;
* `denied_parameters` and `allowed_parameters`, for each spelling of a value, and for each name of a field;
* a `deny`, at each route of the same handler.

It compares the paths in the storage that a request uses, and what it writes and returns. So it does not see a value that is
stored as it was sent and interpreted later, or that only reaches an external system.

For example, the request writes `roles/kate`, a variant writes `roles/KATE`, and the control writes `roles/kata`. If the
handler lowers the case, the request and the variant use one record, and the control uses another. Then a `deny` for
`roles/kate` must also deny the variant. The control shows that the name matters at all: if the handler ignored the name,
every variant would seem to be a spelling of it.

A *fault* is one line of the test's failure. An *example* is a request that `set_up` sends.
"""

import inspect
import json
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from itertools import combinations
from typing import Any, Final, NamedTuple
from urllib.parse import urlsplit

from conclave.sdk.engine import PLACEHOLDER, Declaration, Engine, Operation, Request, Response
from conclave.sdk.engine.mark_keys import DENIED_AS
from conclave.sdk.errors import PermissionDenied, RequestError
from conclave.sdk.fields.descriptions import Field, fields_of
from conclave.sdk.fields.marks import marked_fields
from conclave.testing.contract.effects import Effect, ObservingServer, Where
from conclave.testing.contract.variants import (
    NAME,
    NAMES,
    guesses,
    is_padded,
    other_than,
    spellings_of_name,
    spellings_of_type,
    spellings_of_value,
)
from conclave.testing.server import Server

_POLICY: Final = "test-of-decisions"
_ALL: Final = ["create", "read", "update", "patch", "delete", "list", "scan", "sudo"]
_METHODS: Final = {
    Operation.READ: "GET",
    Operation.UPDATE: "POST",
    Operation.PATCH: "PATCH",
    Operation.DELETE: "DELETE",
    Operation.LIST: "LIST",
    Operation.SCAN: "SCAN",
}
_WITH_PARAMETER_RULES: Final = (Operation.READ, Operation.UPDATE, Operation.PATCH)


def check_decisions(
    mount: str,
    set_up: Callable[[Server], object],
    *,
    exempt: Mapping[str, str] | None = None,
    systems: Collection[str] = (),
    **server: Any,
) -> None:
    """Check every route of a mount. Variants of requests are undone on the server, but not in external systems.

    Args:
        mount: its path, such as "greetings" or "auth/badge".
        set_up: creates the mount on a new server, and sends requests that succeed. They are the examples of their routes and
            fields; all others get guessed values. A route that may call an external system gets no field without an example,
            and is tried on the empty mount. Addresses of `systems` are never varied.
        exempt: faults that are none, as globs for the start of their lines, such as "read keys/{name}: route *". Each has the
            reason why the effects differ.
        systems: the URLs of mocks. Meanwhile, the process cannot open any other connection.
        server: arguments of `Server`, such as `engines`.

    Raises:
        AssertionError: the contract is broken. The message has a line for each fault.
        ValueError: `set_up` has not created the mount.
    """
    addresses = {(parts.hostname or "", parts.port or 0) for parts in map(urlsplit, systems)}
    with ObservingServer(**server) as vault, vault.observing(addresses):
        walk = _Walk(vault, mount.strip("/") + "/", exempt or {}, addresses)
        vault.before_request = walk.try_example
        set_up(vault)
        walk.try_others()
    if walk.faults:
        raise AssertionError("\n".join(walk.faults))


class _Call(NamedTuple):
    """A request to a route. `names` has the value of each placeholder in its pattern, and `fields` is its body or query."""

    route: Declaration
    names: Mapping[str, str]
    fields: Mapping[str, Any]

    @property
    def path(self) -> str:
        return PLACEHOLDER.sub(lambda found: self.names[found[1]], self.route.pattern)

    def with_name(self, placeholder: str, name: str) -> _Call:
        return self._replace(names={**self.names, placeholder: name})

    def with_field(self, name: str, value: Any) -> _Call:
        """Return the call with a field changed; None leaves it out."""
        return self._replace(fields={key: it for key, it in {**self.fields, name: value}.items() if it is not None})


class _Guess(NamedTuple):
    """A guessed value that a route has accepted for a field, and what the request has written or returned because of it."""

    value: Any
    changes: set[tuple[Where, str]]


class _Done:
    """The checks that a walk has made, so that it does not repeat them."""

    def __init__(self) -> None:
        self.examples: set[Declaration] = set()  # the routes that have had one
        self.paths: set[tuple[Declaration, bool]] = set()  # a route, and whether its call was an example
        self.values: set[tuple[str, Operation, str, str]] = set()  # of examples: handler, operation, field and value
        self.types: set[tuple[type, bool]] = set()  # with `spellings_of_type`: a type, and whether it means seconds
        self.guesses: set[tuple[str, Operation]] = set()  # the handlers that have had guessed values
        self.guesses_with_example: set[tuple[str, Operation]] = set()  # those that had them in an example


class _Walk:
    """The routes of one mount, and the faults found so far."""

    def __init__(
        self, vault: ObservingServer, mount: str, exempt: Mapping[str, str], systems: set[tuple[str, int]]
    ) -> None:
        self.faults: list[str] = []
        self._address_parts = [str(part) for address in systems for part in address]
        self._vault = vault
        self._mount = mount
        self._exempt = exempt
        self._token = vault.write("auth/token/create", {"policies": [_POLICY], "no_default_policy": True}).auth
        self._engine: type[Engine] | None = None
        self._done = _Done()
        self._names: dict[str, str] = {}  # the last name of an example, by the start of its pattern
        self._effects: dict[str, Effect] = {}  # the cache of `_effect`, for the server's current state

    def try_example(self, request: Request) -> None:
        """Try a request of the set-up, in the state that it is going to meet."""
        if request.namespace or not request.path.startswith(self._mount):
            return
        engine = self._mounted()
        if engine is None:
            return
        path = request.path.removeprefix(self._mount)
        if request.operation.is_listing:
            path = path.rstrip("/")
        if match := engine.match(path, request.operation):
            self._names |= {start: match.arguments[name] for name, start in _starts(match.declaration).items()}
            self._try(_Call(match.declaration, match.arguments, request.parameters()), is_example=True)

    def try_others(self) -> None:
        """Try the routes that have had no example."""
        engine = self._mounted()
        if engine is None:
            raise ValueError(f"nothing is mounted at {self._mount}")
        for route in engine.declarations():
            if route not in self._done.examples and not self._calls_outside(route):
                self._try(self._guessed(route), is_example=False)

    def _mounted(self) -> type[Engine] | None:
        """Return the mount's engine; None before the set-up has created the mount.

        The first call that finds the engine also tries the routes that call external systems. The mount is still empty then,
        so they have no system to call.
        """
        if self._engine is None and (engine := self._vault.engine_at(self._mount)):
            self._engine = engine
            for route in filter(self._calls_outside, engine.declarations()):
                self._try(self._guessed(route), is_example=False)
        return self._engine

    def _calls_outside(self, route: Declaration) -> bool:
        assert self._engine is not None, "routes come from it"
        name = route.handler_name
        # Only a coroutine can call an external system. It counts as doing so if its engine or its route declares that, or if
        # the route needs no token, like a login.
        is_coroutine = inspect.iscoroutinefunction(getattr(self._engine.class_of_handler(name), name))
        return is_coroutine and (self._engine.calls_outside or route.calls_outside or not route.authenticated)

    def _guessed(self, route: Declaration) -> _Call:
        """Return a call without fields. Each placeholder has the name that an example has used there, or else `NAME`."""
        return _Call(route, {name: self._names.get(start, NAME) for name, start in _starts(route).items()}, {})

    def _try(self, call: _Call, *, is_example: bool) -> None:
        route = call.route
        if self._is_exempt(f"{route.operation} {route.pattern}: "):
            return
        self._effects.clear()
        self._vault.refused.clear()
        if is_example:
            self._done.examples.add(route)
        found = []
        if (route, is_example) not in self._done.paths:
            self._done.paths.add((route, is_example))
            found += [*self._faults_of_names(call), *self._faults_of_routes(call)]
        if route.authenticated and route.operation in _WITH_PARAMETER_RULES:
            found += self._faults_of_fields(call, is_example=is_example)
        found += [f"connection to {address}, which is not in `systems`" for address in self._vault.refused[:1]]
        for fault in found:
            line = f"{route.operation} {route.pattern}: {fault}"
            if not self._is_exempt(line) and line not in self.faults:
                self.faults.append(line)

    def _is_exempt(self, line: str) -> bool:
        return any(fnmatchcase(line, f"{glob}*") for glob in self._exempt)

    # -- paths --

    def _faults_of_names(self, call: _Call) -> Iterator[str]:
        """Check that one `deny` covers all spellings of a name in the path that the handler takes for that name."""
        for placeholder, given in call.names.items():
            for name in dict.fromkeys((given, *NAMES)):
                named = call.with_name(placeholder, name)
                variants = spellings_of_name(name)
                if name not in (given, NAME):
                    # The other `NAMES` are numbers. Only the last spellings are special to them, such as a leading zero.
                    variants = variants[-2:]
                calls = [call.with_name(placeholder, each) for each in variants]
                same = self._same(named, call.with_name(placeholder, other_than(name)), calls)
                if escaped := [each.names[placeholder] for each in same if not self._is_one_path(named, each)]:
                    yield f"name {placeholder}: a deny for {name!a} and for {escaped!a} differ; see `Engine.spellings`"
                    break

    def _is_one_path(self, call: _Call, variant: _Call) -> bool:
        if not call.route.authenticated:  # No policy judges this route, but quotas must see one path.
            return len({self._vault.planned_path(self._request(each)) for each in (call, variant)}) == 1
        is_denied = self._is_denied(variant, call.path, capabilities=["deny"])
        return is_denied and self._is_denied(call, variant.path, capabilities=["deny"])

    def _faults_of_routes(self, call: _Call) -> Iterator[str]:
        """Check that a `deny` for the call also holds at the other routes of its handler, and for fields that give a name."""
        assert self._engine is not None, "routes come from it"
        route = call.route
        for other in self._engine.declarations():
            if (other.handler_name, other.operation) != (route.handler_name, route.operation):
                continue
            # The same request at the other route, with guesses for the placeholders that only that route has.
            there = _Call(other, {**self._guessed(other).names, **call.names}, call.fields)
            lacking = call.names.keys() - _starts(other).keys()  # the call's placeholders that `other` does not have
            # A deny must hold at `other` only if that is a second way to the same object. It is not if it lists a folder
            # below the call's path (`keys/{path}` for `keys`), or if it lacks one of the call's placeholders.
            is_folder = route.operation.is_listing and other.pattern.startswith(f"{route.pattern}/{{")
            has_other_pattern = other.pattern.rstrip("/") != route.pattern.rstrip("/")
            is_second_route = route.authenticated and not is_folder and has_other_pattern
            if is_second_route and not lacking and not self._is_denied(there, call.path, capabilities=["deny"]):
                yield f"route {other.pattern}: a deny does not hold there; see `Engine.same_routes`"
            # A field may give a name that the path lacks. At the call's own route, it may override any name.
            replaceable: Collection[str] = lacking
            if other is route and not lacking:
                replaceable = call.names
            for placeholder in replaceable:
                yield from self._faults_of_replacement(call, there, placeholder)

    def _faults_of_replacement(self, call: _Call, there: _Call, placeholder: str) -> Iterator[str]:
        """Find a field that gives the name of a placeholder, while the path has another name or none."""
        name = call.names[placeholder]
        control = there.with_name(placeholder, other_than(name))
        texts = [
            each.name
            for each in self._fields(call, there.route)
            if each.kind == "string" and each.name not in call.fields
        ]
        for variant in self._same(call, control, [control.with_field(field, name) for field in texts]):
            if not (call.route.authenticated and self._is_denied(variant, call.path, capabilities=["deny"])):
                field = list(variant.fields)[-1]  # the one that `with_field` has added
                yield f"field {field}: at {there.route.pattern}, it replaces {placeholder}; reject that, or see `in_path`"

    # -- fields --

    def _fields(self, call: _Call, route: Declaration) -> list[Field]:
        """Return the fields to vary. A guess must not change what cannot be undone: the node, or an external system."""
        # A route with such a lasting effect has its fields varied only if the set-up has sent it an example.
        is_lasting = route.is_local or route.while_sealed or self._calls_outside(route)
        has_example = call.route in self._done.examples
        if route.fields is None or (is_lasting and not has_example):
            return []
        fields = []
        for field in fields_of(route.fields):
            # A field with the host or the port of a mock is never varied.
            has_address = any(part in str(call.fields.get(field.name)) for part in self._address_parts)
            if not has_address and not self._is_exempt(f"{route.operation} {route.pattern}: field {field.name}:"):
                fields.append(field)
        return fields

    def _faults_of_fields(self, call: _Call, *, is_example: bool) -> Iterator[str]:
        """Vary the value of each field: the one in the call, or else guesses until the route accepts one."""
        route = call.route
        accepted: dict[str, _Guess] = {}
        # A handler gets guesses with its first example, and once before that without an example.
        handler = route.handler_name, route.operation
        if is_example:
            makes_guesses = handler not in self._done.guesses_with_example
            self._done.guesses_with_example.add(handler)
        else:
            makes_guesses = handler not in self._done.guesses
        self._done.guesses.add(handler)
        for field in self._fields(call, route):
            values: Sequence[Any] = ()
            if field.name in call.fields:
                values = [call.fields[field.name]]
                example_value = route.handler_name, route.operation, field.name, repr(values)
                if example_value in self._done.values:
                    continue
                self._done.values.add(example_value)
                yield from self._faults_of_renaming(call, field)
            elif makes_guesses:
                values = guesses(field)
            for value in values:
                sent = call.with_field(field.name, value)
                yield from self._faults_of_value(sent, field, value)
                if isinstance(self._effect(sent).outcome, Response):
                    if field.name not in call.fields:
                        accepted[field.name] = _Guess(value, self._changes(call, sent))
                    break
        # Two fields that had the same effect with the same guess may be two names of one field.
        for first, second in combinations(accepted, 2):
            if _seem_one_field(accepted[first], accepted[second]):
                yield from self._faults_of_name(call.with_field(second, accepted[first].value), second, first)

    def _faults_of_value(self, call: _Call, field: Field, value: Any) -> Iterator[str]:
        """Check that parameter rules for a value also hold for each spelling that the handler takes for that value."""
        name = field.name
        listed = value if isinstance(value, list) else [value]
        kind = type(value), field.is_seconds
        # These spellings are decoded alike in all fields of a type, such as 1 for true.
        general = [] if kind in self._done.types else spellings_of_type(value)
        variants = [call.with_field(name, each) for each in (*spellings_of_value(value), *general)]
        for variant in self._same(call, call.with_field(name, other_than(value)), variants):
            spelled = variant.fields[name]
            if spelled in general:  # One field of each type is enough for these.
                self._done.types.add(kind)
            if not self._is_denied(variant, call.path, denied_parameters={name: listed}):
                yield f"field {name}: denied_parameters for {value!a} lets {spelled!a} pass; see `normalized`"
                return
            # Allowing a value need not allow these spellings of it.
            if is_padded(spelled) or name in _only_denied(call.route):
                continue
            # Allow only this value of the field, and any value of all other fields.
            allowed = {name: listed, "*": []}
            if self._is_denied(variant, call.path, allowed_parameters=allowed):
                if not self._is_denied(call, call.path, allowed_parameters=allowed):
                    yield f"field {name}: allowed_parameters for {value!a} rejects {spelled!a}; see `normalized`"
                return

    def _faults_of_renaming(self, call: _Call, field: Field) -> Iterator[str]:
        """Find another name for a field of an example."""
        value = call.fields[field.name]
        if isinstance(value, bool):
            return
        without = call.with_field(field.name, None)
        variants = [
            without.with_field(other.name, value)
            for other in self._fields(call, call.route)
            if other.kind == field.kind and other.name not in call.fields
        ]
        for variant in self._same(call, without, variants, is_exact=True):
            added_name = list(variant.fields)[-1]
            yield from self._faults_of_name(variant, added_name, field.name)

    def _faults_of_name(self, call: _Call, name: str, other_name: str) -> Iterator[str]:
        """Check that parameter rules for `other_name` also hold for a call that sends the same field as `name`."""
        # Allow only a value that the call does not send, so that the call must be denied.
        value = other_than(call.fields[name])
        if value == call.fields[name]:
            value = NAME
        allowed = {other_name: value if isinstance(value, list) else [value], "*": []}
        if not (
            self._is_denied(call, call.path, denied_parameters={other_name: []})
            and self._is_denied(call, call.path, allowed_parameters=allowed)
        ):
            yield f"field {name}: rules for {other_name} do not hold for it; see `older_name_of`"

    # -- effects and decisions --

    def _same(self, call: _Call, control: _Call, variants: list[_Call], *, is_exact: bool = False) -> list[_Call]:
        """Return the variants that have the effect of a call, in a respect in which the control has not.

        Two runs of the same call can differ. The places where they do are *noise*, which every comparison ignores.

        Normally only the storage paths that the requests use are compared. The written and returned values are compared too
        if the control uses the same paths as the call, if it has another kind of outcome, or with `is_exact`.
        """
        if not variants:
            return []
        first = self._effect(call)
        if not _differences(first, self._effect(control)):
            return []
        noise = _differences(first, self._effect(call, run=2))

        def differs(compare: Callable[[Effect, Effect], set[Where]]) -> bool:
            """Tell whether the control differs from the call in both runs: a run that fills a cache uses more paths."""
            return all(compare(first, self._effect(control, run)) - noise for run in (1, 2))

        if not is_exact and differs(_other_places) and _is_alike(first, self._effect(control)):
            compare = _other_places
        elif isinstance(first.outcome, Response) and differs(_differences):
            compare = _differences
        else:
            # The control differs only by noise, or the call fails and its paths cannot tell it from the control.
            return []
        # A variant has the call's effect if all their differences are noise.
        return [each for each in variants if compare(first, self._effect(each)) <= noise]

    def _changes(self, before: _Call, after: _Call) -> set[tuple[Where, str]]:
        """Return the values that only the second call writes or returns."""
        first = self._effect(after)
        old = self._effect(before)
        noise = _differences(old, self._effect(before, run=2))
        changed = _differences(first, old) - noise if isinstance(old.outcome, Response) else set()
        return {(where, repr(first.values[where])) for where in changed if where in first.values}

    def _effect(self, call: _Call, run: int = 1) -> Effect:
        """Return the effect of the first or the second run of a call. Each is cached."""
        key = repr((call.route.operation, call.path, call.fields, run))
        if key not in self._effects:
            try:
                self._effects[key] = self._vault.effect_of(self._request(call))
            except RequestError as error:  # The listener rejects or redirects its path.
                self._effects[key] = Effect(error, frozenset(), {})
        return self._effects[key]

    def _is_denied(self, call: _Call, path: str, **rule: Any) -> bool:
        """Whether a call is denied to a token that may do everything, except for a rule for one path."""
        assert self._token is not None, "the response to its creation has one"
        rules = {"*": {"capabilities": _ALL}, self._mount + path: {"capabilities": _ALL, **rule}}
        policy = self._vault.request("POST", f"sys/policies/acl/{_POLICY}", {"policy": json.dumps({"path": rules})})
        request = self._request(call)
        request.token = self._token.client_token
        return isinstance(self._vault.outcome_of(policy, request), PermissionDenied)

    def _request(self, call: _Call) -> Request:
        return self._vault.request(_METHODS[call.route.operation], self._mount + call.path, call.fields)


def _seem_one_field(first: _Guess, second: _Guess) -> bool:
    """Tell whether two fields have the same effect with the same value.

    For booleans, the effects must be equal. For other types, it is enough that one effect includes the other.
    """
    if not (first.changes and second.changes and first.value == second.value):
        return False
    if first.value is True:
        return first.changes == second.changes
    return first.changes <= second.changes or second.changes <= first.changes


def _only_denied(route: Declaration) -> list[str]:
    """Return the fields whose spellings must each be allowed by itself."""
    return [] if route.fields is None else [each.encode_name for each, _ in marked_fields(route.fields, DENIED_AS)]


def _starts(route: Declaration) -> dict[str, str]:
    """Return the start of a route's pattern before each placeholder: {"name": "roles/"} for `roles/{name}`."""
    return {found[1]: route.pattern[: found.start()] for found in PLACEHOLDER.finditer(route.pattern)}


def _is_alike(first: Effect, second: Effect) -> bool:
    return type(first.outcome) is type(second.outcome)


def _differences(first: Effect, second: Effect) -> set[Where]:
    """Return where two effects differ."""
    # The class only serves as a marker that equals no value; None is a possible value.
    missing = RequestError
    found = {
        at for at in {*first.values, *second.values} if first.values.get(at, missing) != second.values.get(at, missing)
    }
    return found | _other_places(first, second)


def _other_places(first: Effect, second: Effect) -> set[Where]:
    """Return the paths that only one of two effects uses; also a mark if they end differently."""
    places = set(first.places ^ second.places)
    if not _is_alike(first, second):
        places.add(("outcome",))
    return places
