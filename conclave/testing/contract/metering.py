"""The server of the growth test (`growth.py`), which checks that no request blocks the event loop for longer as data grows.

The test repeats a request on states of different sizes. So this server can return to an earlier state, by starting a new node
from the log of that state. It counts the storage operations in each *step*, which is one iteration of the event loop.
"""

import asyncio
import copy
import selectors
import socket
from collections.abc import Callable, Iterable, Iterator, Sequence, Sized
from contextlib import ExitStack, contextmanager
from itertools import chain
from typing import Any, Final, NamedTuple, override
from unittest.mock import patch

from conclave.core.request.outcomes import Outcome
from conclave.core.state.view import StateView
from conclave.sdk import cooperative
from conclave.sdk.engine import Request, Response
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.sorted_names import SortedNames
from conclave.storage.barrier.tree import Directory
from conclave.storage.state.transaction import Transaction
from conclave.testing.contract.server import ContractServer
from conclave.testing.vault import FakeVault

SETTLING_STEPS: Final = 10
"""Steps in which a new leader starts its background loops."""
OPERATION_SECONDS: Final = 5e-6
"""`cooperatively` sees this time for each operation, so that its steps do not depend on the machine."""
WAIT_SECONDS_MAX: Final = 30
_ENTRY_BYTES: Final = 512 << 10
_RECORD_OVERHEAD_BYTES: Final = 512  # for its name, its encryption and the markers of its directories

type Log = Sequence[tuple[int, int, bytes]]
"""Committed entries, each as its index, term and data. They define a state."""


class Place(NamedTuple):
    """Identifies a directory of the storage by its path below another `Directory`."""

    top_id: bytes  # the id of that other directory
    path: str  # empty, or with a trailing slash


class Cost:
    """The work for one request. An operation is a storage read, a decryption or a listed storage key.

    Attributes:
        steps: the operations in each iteration of the event loop.
        cached_names: the names taken from the cache of sorted names.
        listed: the listed directories, each with the directory that its path is relative to.
        failure: an exception other than a `RequestError` that a handler or a task has raised.
    """

    def __init__(self) -> None:
        self.steps = [0]
        self.cached_names = 0
        self.listed: dict[Place, Directory] = {}
        self.outcome: Outcome | None = None
        self.failure: BaseException | None = None


class MeteredServer(ContractServer):
    """Adds the controls that only the growth test uses.

    Attributes:
        served: the successful requests of its clients.
    """

    def __init__(self, **arguments: Any) -> None:
        self.served: list[Request] = []
        self._cost = Cost()
        self._operations = 0
        self._restored: tuple[Log, int] = ((), 0)  # the log of the last `restore`, and the node's index right after it
        super().__init__(**arguments)

    @property
    def log(self) -> Log:
        """The entries of the current state."""
        return tuple(self._running.fake.replica.log or ())

    def view(self) -> StateView:
        """Return the records in a transaction that may write."""
        return self._running.fake.view()

    def put_all(self, top: Directory, records: Iterable[tuple[str, bytes]]) -> None:
        """Store records by their paths, in as many log entries as their size requires.

        Raises:
            TimeoutError: the node subscribes to the changes of this directory (`storage/state/overlay.py`), and cannot
                apply one of these records.
        """
        rest = iter(records)
        for first in rest:  # Each round commits one entry. The inner loop takes further records from the same iterator.
            view = self.view()
            size_bytes = 0
            directory = top.in_view(view.transaction)
            for path, value in chain([first], rest):
                directory.put(path, value)
                size_bytes += _RECORD_OVERHEAD_BYTES + len(value)
                if size_bytes > _ENTRY_BYTES:
                    break
            self.run(asyncio.wait_for(self._running.fake.commit(view), WAIT_SECONDS_MAX))

    def restore(self, log: Log) -> None:
        """Return to an earlier state, unless the node has stayed in it."""
        fake = self._running.fake
        restored_log, restored_index = self._restored
        has_stayed = restored_log is log and restored_index == fake.replica.index and fake.vault.leads
        if not has_stayed:
            self.run(self._restart(log))
            self._restored = log, self._running.fake.replica.index

    def measure(self, request: Request, *, is_cold: bool = True) -> Cost:
        """Return the cost of a request, and of the tasks that are due after it. Use it within `metered`.

        With `is_cold`, the caches of decrypted data are emptied first.
        """
        if is_cold:
            self.view().barrier.forget_plaintext()
        self._failures.clear()  # The base class collects internal errors here, each with the exception as its cause.
        cost = self._cost = Cost()
        cost.outcome = self.run(asyncio.wait_for(self._serve(copy.deepcopy(request)), WAIT_SECONDS_MAX))
        self._cost = Cost()  # Later work must not count for this request.
        cost.failure = self._failures[0].__cause__ if self._failures else None
        return cost

    @contextmanager
    def metered(self) -> Iterator[None]:
        """Count operations in this process, and refuse all its connections, because the requests are made up."""

        def count(operations: int) -> None:
            self._cost.steps[-1] += operations
            self._operations += operations

        def count_cached(names: Sized, *_: object) -> None:
            self._cost.cached_names += len(names)

        def note_listed(_: object, top: Directory, path: str = "", *__: object) -> None:
            directory_path = path.removesuffix("/") + "/" if path else ""
            self._cost.listed[Place(top.id, directory_path)] = top

        with ExitStack() as stack:
            for change in (
                _observed(Transaction, "get", lambda *_: count(1)),
                _observed(Transaction, "keys", lambda keys, *_: count(1 + len(keys))),
                _observed(Barrier, "decrypt_record", lambda *_: count(1)),
                _observed(SortedNames, "page", count_cached),
                _observed(Directory, "listing", note_listed),
                _observed(Directory, "list_piece", note_listed),
                patch.object(cooperative, "perf_counter", lambda: self._operations * OPERATION_SECONDS),
                patch.object(socket, "getaddrinfo", _refuse),
                *(patch.object(socket.socket, name, _refuse) for name in ("connect", "connect_ex", "sendto")),
            ):
                stack.enter_context(change)
            yield

    async def _serve(self, request: Request) -> Outcome:
        fake = self._running.fake
        index = fake.replica.index
        outcome = await fake.start(request)
        has_written = fake.replica.index != index
        if has_written and fake.vault.leads:
            await fake.vault.jobs.catch_up()
        return outcome

    async def _restart(self, log: Log) -> None:
        old = self._running.fake
        await old.stop()
        new = self._running.fake = await self._new_node(old.store.now_ns())
        new.made = old.made  # the result of the initialisation, with the key shares for `unseal`
        new.replica.replay(log)
        new.replica.lead()
        await new.unseal()
        for _ in range(SETTLING_STEPS):
            await asyncio.sleep(0)

    @override
    def _respond(self, request: Request) -> Response:
        unchanged = copy.deepcopy(request)
        response = super()._respond(request)
        self.served.append(unchanged)
        return response

    @override
    async def _new_node(self, now_ns: int) -> FakeVault:
        node = await super()._new_node(now_ns)
        node.replica.log = []  # The replica records its committed entries only if it has a list.
        return node

    @override
    def _new_loop(self) -> asyncio.AbstractEventLoop:
        selector = _Selector(lambda: self._cost.steps.append(0))
        self._loop = asyncio.SelectorEventLoop(selector)  # type: ignore[assignment]  # Its time need not jump.
        return self._loop


class _Selector(selectors.DefaultSelector):
    """Reports each iteration of the event loop."""

    def __init__(self, begin_step: Callable[[], None]) -> None:
        super().__init__()
        self._begin_step = begin_step

    @override
    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        self._begin_step()
        return super().select(timeout)


def _observed(owner: type, name: str, observe: Callable[..., None]) -> Any:
    """Return a patch that passes the result of a method, and then its positional arguments, to `observe`."""
    method = getattr(owner, name)

    def observed(*arguments: Any, **keywords: Any) -> Any:
        result = method(*arguments, **keywords)
        observe(result, *arguments)
        return result

    return patch.object(owner, name, observed)


def _refuse(*_: object, **__: object) -> None:
    raise ConnectionRefusedError("the growth test opens no connections")
