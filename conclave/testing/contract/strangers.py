"""Tests that a *stranger*, a client without valid credentials, cannot fill the cluster's storage.

The contract: an operation without authentication adds no entry to the replicated log for a stranger. The exception is an
operation that declares `storage_bound`, a text that says what it stores, and what limits that.

Each such operation gets requests with no fields, with plausible ones and with all. Each is sent without a token, with an
invalid one and with a wrapping token, and with and without the wrapping header. Values that responses reveal, such as the
`state` in an address, are used for the fields of the same name. Lockouts are disabled: the core limits their records, and
they would keep requests from the handler.
"""

import itertools
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final
from urllib.parse import parse_qsl

import msgspec
from msgspec import inspect

from conclave.core.request.outcomes import Outcome
from conclave.sdk.engine import Declaration, Operation, Response
from conclave.sdk.engine.declarations import PLACEHOLDER
from conclave.testing.client import with_plain_data
from conclave.testing.server import Server

INVENTED: Final = "x"
"""The value of a placeholder or a text field that nothing else is known about."""
WRAP_SECONDS: Final = 3600
_METHODS: Final = {Operation.READ: "GET", Operation.UPDATE: "POST"}
"""The other operations have the names of their methods."""


def check_public_routes(
    set_up: Callable[[Server], object], mounts: Iterable[str], values: Mapping[str, Any] | None = None, **server: Any
) -> set[str]:
    """Send a stranger's requests to every operation of some mounts that has `authenticated=False`.

    Args:
        set_up: mounts and configures the engines and methods on a new server.
        mounts: their paths, such as "auth/api-key".
        values: what a stranger may know or guess, by the name of a placeholder or field; never a valid credential.
        server: arguments of `Server`, such as `methods`.

    Returns:
        the routes that have stored something, as "POST mount/pattern". All of them declare a bound.

    Raises:
        AssertionError: the contract is broken, or a handler has failed. The message names the request.
        ValueError: one of the mounts does not exist.
    """
    stored = set()
    with _WatchedServer(**server) as vault:
        set_up(vault)
        for mount in (path.strip("/") + "/" for path in mounts):
            stored |= _Stranger(vault, mount, values or {}).walk()
    return stored


class _WatchedServer(Server):
    """Adds the controls that only this test uses."""

    def public_routes(self, mount_path: str) -> list[Declaration]:
        """Return the operations of a mount that need no token, and disable its lockouts."""
        mount = next((each for each in self._running.fake.view().router.mounts if each.path == mount_path), None)
        if mount is None:
            raise ValueError(f"nothing is mounted at {mount_path}")
        self.run(self._running.fake.view().load_engines([mount]))
        engine = self._running.fake.view().engines_of(mount).require(mount.engine_key)
        if engine.has_lockout:
            self.write(f"sys/{mount_path}tune", {"user_lockout_config": {"lockout_disable": True}})
        return [declared for declared in engine.declarations() if not declared.authenticated]

    def send(self, method: str, path: str, fields: Mapping[str, Any], token: str, wrap_seconds: int) -> Outcome:
        """Return the response or the rejection of a request."""
        query, body = (None, fields) if method in ("POST", "PATCH") else (fields, None)
        request = self._new_request(method.encode(), path, query, body)
        request.token = token
        request.wrap_ttl_seconds = wrap_seconds
        outcome = self._running.send(request)
        if self._failures:
            raise AssertionError(f"{method} {path} fails: {self._failures[0].__cause__!r}") from self._failures[0]
        return outcome

    @property
    def log_index(self) -> int:
        return self._running.fake.replica.index


class _Stranger:
    """The requests to one mount."""

    def __init__(self, vault: _WatchedServer, mount: str, values: Mapping[str, Any]) -> None:
        self._vault = vault
        self._mount = mount
        self._values = values
        self._learned: dict[str, str] = {}  # the values that responses have revealed, by name
        wrapped = vault.send("POST", "sys/wrapping/wrap", {"a": "b"}, vault.token, WRAP_SECONDS)
        assert isinstance(wrapped, Response), wrapped
        assert wrapped.wrap_info is not None, "the root token can wrap"
        self._tokens = {"no token": "", "an invalid token": "hvs.invalid", "a wrapping token": wrapped.wrap_info.token}

    def walk(self) -> set[str]:
        """Return the routes that have stored something within their bound."""
        routes = self._vault.public_routes(self._mount)
        # Finish the background work that is due, so that its writes are not blamed on a request.
        self._vault.advance(0)
        stored: set[str] = set()
        # A first pass learns values from all routes, because a route may need one that only a later route reveals.
        for declared in routes:
            stored.update(self._try(declared, sender="no token", wrap_seconds=0))
        for declared, sender, wrap_seconds in itertools.product(routes, self._tokens, (0, WRAP_SECONDS)):
            stored.update(self._try(declared, sender, wrap_seconds))
        return stored

    def _try(self, declared: Declaration, sender: str, wrap_seconds: int) -> Iterator[str]:
        """Send each body to one route, and yield the route whenever it stores something. `sender` is a key of `_tokens`."""
        vault = self._vault
        known = {**self._learned, **self._values}
        method = _METHODS.get(declared.operation, declared.operation.value.upper())
        route = f"{method} {self._mount}{declared.pattern}"
        path = self._mount + PLACEHOLDER.sub(lambda found: str(known.get(found[1], INVENTED)), declared.pattern)
        header = ", the wrapping header" if wrap_seconds else ""
        for fields in _bodies(declared, known):
            title = f"{route} with {sender}{header} and the fields {[*fields]}"
            before = vault.log_index
            outcome = vault.send(method, path, fields, self._tokens[sender], wrap_seconds)
            vault.advance(0)  # Background work that the request has caused counts, too.
            if isinstance(outcome, Response):
                if outcome.wrap_info is not None:
                    raise AssertionError(f"{title} stores a wrapping token")
                self._learned.update(_revealed(with_plain_data(outcome).data))
            if vault.log_index == before:
                continue
            if not declared.storage_bound:
                raise AssertionError(f"{title} adds to the log, and declares no storage_bound")
            yield route


def _bodies(declared: Declaration, known: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return up to three different bodies: an empty one, one with the known and required fields, and one with all fields.

    A field is left out if its value is not known, and its type is not simple enough for `_example`.
    """
    if declared.fields is None:
        return [{}, dict(known)] if declared.operation is Operation.UPDATE else [{}]
    described = inspect.type_info(declared.fields)
    assert isinstance(described, inspect.StructType), "fields are declared as a Struct"
    plausible: dict[str, Any] = {}
    full: dict[str, Any] = {}
    for field in described.fields:
        name = field.encode_name
        value = known.get(name, _example(field.type))
        if value is None:
            continue
        full[name] = value
        if field.required or name in known:
            plausible[name] = value
    bodies: tuple[dict[str, Any], ...] = ({}, plausible, full)
    distinct = {msgspec.json.encode(body): body for body in bodies}
    return list(distinct.values())


def _example(kind: inspect.Type) -> Any:
    """Return a value of a simple type; otherwise None."""
    match kind:
        case inspect.Metadata(type=inner):
            return _example(inner)
        case inspect.UnionType(types=choices):
            examples = map(_example, choices)
            return next((example for example in examples if example is not None), None)
        case inspect.LiteralType(values=choices):
            return choices[0]
        case inspect.StrType() | inspect.AnyType():
            return INVENTED
        case inspect.IntType() | inspect.FloatType():
            return 1
        case _:
            return None


def _revealed(data: object) -> Iterator[tuple[str, str]]:
    """Yield the texts in the data of a response by their names, with the fields in the queries of addresses."""
    if not isinstance(data, dict):
        return
    for name, value in data.items():
        if isinstance(value, str) and value:
            yield name, value
            yield from parse_qsl(value.partition("?")[2])
