"""The server of the test of decisions: it observes the effect of a request, and then undoes it.

That test (`decisions.py`) checks that policies treat two requests alike if they have the same effect, such as writes to
`roles/kate` and `roles/KATE`. To compare their effects, all requests must meet the same state, so each one is undone. They
also get the same random bytes from `ctx.random`.

To undo a request, the server keeps a copy of all committed records (`_records`), and the earlier value of each record that
the request changes (`_replaced`; None if the record did not exist). It then commits those earlier values. Events are not
undone.
"""

import asyncio
import socket
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from random import Random
from typing import Any, Final, NamedTuple, override
from unittest.mock import patch

import msgspec

from conclave.core.request.outcomes import Outcome, json_text
from conclave.core.request.pipeline import Pipeline
from conclave.core.state.view import StateView
from conclave.sdk.engine import Engine, Request, Response
from conclave.sdk.errors import RequestError
from conclave.storage.barrier.tree import Directory
from conclave.storage.state.event_rows import EVENT_TABLE
from conclave.storage.state.writeset import WriteSet
from conclave.testing.contract.server import ContractServer
from conclave.testing.vault import FakeVault

WAIT_SECONDS_MAX: Final = 30
# The methods of `Directory`, besides `put`, whose paths count as used.
_ACCESSES: Final = ("get", "derived", "exists", "delete", "listing", "list_piece")

type Where = tuple[Any, ...]
"""A place: a directory's id and a path in it, or "response". For a single value, its keys and indexes follow."""


class Effect(NamedTuple):
    """What a request did.

    Attributes:
        places: the paths in the storage that it used.
        values: all that it wrote and returned.
    """

    outcome: Outcome
    places: frozenset[Where]
    values: Mapping[Where, Any]


_observed: ContextVar[tuple[set[Where], dict[Where, Any]] | None] = ContextVar("observed", default=None)
"""The `places` and `values` of the observed request so far. Only its own tasks see them; background work sees None."""


class ObservingServer(ContractServer):
    """Adds the controls that only the test of decisions uses.

    Attributes:
        before_request: called with each request of its clients, before it is served.
        refused: the addresses to which connections were refused.
    """

    def __init__(self, **arguments: Any) -> None:
        self.before_request: Callable[[Request], object] = lambda _: None
        self.refused: list[object] = []
        self._records: dict[bytes, bytes] = {}
        self._replaced: dict[bytes, bytes | None] = {}
        self._random: Random | None = None
        super().__init__(**arguments)

    def engine_at(self, mount: str) -> type[Engine] | None:
        """Return the engine of a mount, by its path with a slash at the end."""
        view = self._running.fake.view()
        engine = next((view.engine_of(each) for each in view.router.mounts if each.path == mount), None)
        return None if engine is None else type(engine)

    def request(self, method: str, path: str, fields: Mapping[str, Any]) -> Request:
        """Return a request with the root token."""
        query, body = (None, fields) if method in {"POST", "PATCH"} else (fields, None)
        return self._new_request(method.encode(), path, query, body)

    def planned_path(self, request: Request) -> str:
        """Return the path that quotas and the audit log see."""
        fake = self._running.fake
        return fake.pipeline.planner.route(request, fake.view())[1].path

    def effect_of(self, request: Request) -> Effect:
        """Serve a request, and undo it. Use it within `observing`."""
        return self.run(self._observe(request))

    def outcome_of(self, *requests: Request) -> Outcome:
        """Serve some requests, undo them, and return the outcome of the last."""
        return self.run(self._serve_and_undo(requests))

    @contextmanager
    def observing(self, systems: Collection[tuple[str, int]]) -> Iterator[None]:
        """Observe the storage, and refuse this process all connections but those to `systems`."""

        def checked(address: Any) -> None:
            if tuple(address[:2]) not in systems:
                self.refused.append(address)
                raise ConnectionRefusedError("the test of decisions connects only to its `systems`")

        def view(*arguments: Any) -> StateView:
            made = new_view(*arguments)
            if self._random is not None:
                made.random = self._random.randbytes
            return made

        new_view = Pipeline.view
        with ExitStack() as stack:
            for change in (
                patch.object(Pipeline, "view", view),
                *(_preceded(Directory, name, _note_access) for name in _ACCESSES),
                _preceded(Directory, "put", _note_write),
                _preceded(socket, "getaddrinfo", lambda host, port, *_: checked((host, port))),
                _preceded(socket.socket, "connect", lambda _, address: checked(address)),
                _preceded(socket.socket, "connect_ex", lambda _, address: checked(address)),
                _preceded(socket.socket, "sendto", lambda *given: checked(given[-1])),
            ):
                stack.enter_context(change)
            yield

    async def _observe(self, request: Request) -> Effect:
        places: set[Where] = set()
        values: dict[Where, Any] = {}
        previous = _observed.set((places, values))
        try:
            outcome = await self._serve_and_undo([request])
        finally:
            _observed.reset(previous)
        if isinstance(outcome, Response):
            data = None if outcome.data is None else msgspec.json.decode(json_text(outcome.data))
            values.update(_single_values(("response",), [data, msgspec.to_builtins([outcome.auth, outcome.lease])]))
            values["response", "raw"] = outcome.raw
        return Effect(outcome, frozenset(places), dict(values))

    async def _serve_and_undo(self, requests: Collection[Request]) -> Outcome:
        fake = self._running.fake
        self._replaced.clear()
        self._random = Random(0)
        try:
            async with asyncio.timeout(WAIT_SECONDS_MAX):
                outcomes = [await fake.start(request) for request in requests]
                self._random = None
                _observed.set(None)  # The undoing is no part of the effect.
                if self._replaced:
                    await fake.commit(self._with_old_records(fake.view()))
        finally:
            self._random = None
            self._failures.clear()  # `Server` would raise an internal error later; here, it is only an outcome.
        for earlier in outcomes[:-1]:
            if isinstance(earlier, RequestError):
                raise earlier
        return outcomes[-1]

    def _with_old_records(self, view: StateView) -> StateView:
        """Put the earlier values into the view's transaction, and delete the records that did not exist."""
        old = self._replaced.items()
        puts = [(key, value) for key, value in old if value is not None]
        deletes = [key for key, value in old if value is None]
        view.transaction.adopt(puts, deletes, ())
        return view

    def _note_commit(self, _index: int, changes: WriteSet) -> None:
        for key, value in (*changes.puts, *((key, None) for key in changes.deletes)):
            if not key.startswith(EVENT_TABLE):
                earlier = self._records.pop(key, None)
                self._replaced.setdefault(key, earlier)  # Of several changes, the first has the value to restore.
                if value is not None:
                    self._records[key] = value

    @override
    def _respond(self, request: Request) -> Response:
        self.before_request(request)
        return super()._respond(request)

    @override
    async def _new_node(self, now_ns: int) -> FakeVault:
        node = await super()._new_node(now_ns)
        node.overlay.subscribe(None, self._note_commit)
        return node


def _preceded(owner: object, name: str, first: Callable[..., None]) -> Any:
    """Return a patch that passes the positional arguments of a function to another one first."""
    function = getattr(owner, name)

    def preceded(*arguments: Any, **keywords: Any) -> Any:
        first(*arguments)
        return function(*arguments, **keywords)

    return patch.object(owner, name, preceded)


def _note_access(directory: Directory, path: str = "", *_: object) -> None:
    if observed := _observed.get():
        places, _values = observed
        places.add((directory.id, path.rstrip("/")))


def _note_write(directory: Directory, path: str, record: bytes) -> None:
    _note_access(directory, path)
    if observed := _observed.get():
        try:
            value = msgspec.msgpack.decode(record)
        except msgspec.DecodeError, UnicodeDecodeError:
            value = record
        _places, values = observed
        values.update(_single_values((directory.id, path), value))


def _single_values(where: Where, value: Any) -> Iterator[tuple[Where, Any]]:
    """Flatten nested data: `{"a": [7]}` yields `((*where, "a", 0), 7)`."""
    if value and isinstance(value, dict | list | tuple):
        for key, each in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _single_values((*where, key), each)
    else:
        yield where, value
