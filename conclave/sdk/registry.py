"""A table of classes by name that imports each class at its first use, so that a node pays only for what it mounts.

An entry is at first a *reference*, "module:Class", and after its import the class. A class is either built in, or a *plugin*:
one that another installed package declares by an entry point. Code on the event loop does this:

    await registry.load("transit")
    engine = registry["transit"]

* `load` imports in a thread, so a slow import delays only the requests that need it.
* A plugin is never imported on the event loop. Whatever its import does, the result is the class or `NotLoaded`.
* A failed import is tried again after a pause, because its cause may pass.
"""

import asyncio
import contextlib
import importlib
import logging
import pkgutil
import threading
import time
from collections.abc import Callable, Iterator, Mapping, MutableMapping
from concurrent import futures
from typing import Final, NamedTuple, override

from conclave.formats.redaction import redacted
from conclave.sdk.errors import Unavailable

log = logging.getLogger(__name__)


KINDS: Final = ("auth", "database", "secret")
"""Vault's names for the kinds of plugins."""
LOAD_SECONDS_MAX: Final = 10.0
"""How long after the start of an import anybody waits for it. The import itself goes on."""
RETRY_SECONDS: Final = 10.0
"""Pause after a failed import."""
REASON_CHARACTERS_MAX: Final = 500
_MODULES: Final[dict[str, Registry[object]]] = {}
"""For `load_modules`: a registry for each module, whose only entry has the module's name as its reference."""


class NotLoaded(Unavailable):
    """This node cannot use a class; another node, or a later attempt, may."""

    def for_client(self, *, is_forwarded: bool) -> NotLoaded:
        """Return the error for a client. If its request was forwarded, its own node may have the class."""
        node = "the active node" if is_forwarded else "this node"
        return NotLoaded(*(message.replace("this node", node) for message in self.messages))


class Unfit(Exception):
    """An entry point names something that cannot serve as a plugin; the message says why."""


class EntryPoint(NamedTuple):
    """A plugin, as an installed package declares it."""

    group: str
    name: str
    reference: str  # "module:Class"
    package: str
    version: str

    def __str__(self) -> str:
        return f'the plugin "{self.name}" of {self.package} {self.version}'


class _Attempt(NamedTuple):
    """An import in a thread. Its result is the reason of its failure, or empty."""

    ended: futures.Future[str]
    until_seconds: float  # while it runs, the end of the wait; after a failure, the end of the pause


class Registry[T](MutableMapping[str, type[T]]):
    """Classes by name. Testing for a name and listing the names import nothing.

    Args:
        references: the built-in classes, as "module:Class" by name.

    Attributes:
        plugins: the entry points of the other classes, by name.
    """

    def __init__(self, references: Mapping[str, str]) -> None:
        self.plugins: dict[str, EntryPoint] = {}
        self._entries: dict[str, str | type[T]] = dict(references)
        self._checks: dict[str, Callable[[str, object], None]] = {}
        self._attempts: dict[str, _Attempt] = {}
        self._lock = threading.Lock()

    def add_plugin(self, point: EntryPoint, check: Callable[[str, object], None]) -> None:
        """Add a plugin without importing it. `check` gets its name and the imported object, and may raise `Unfit`."""
        assert point.name not in self, "a plugin replaces nothing"
        self._entries[point.name] = point.reference
        self.plugins[point.name] = point
        self._checks[point.name] = check

    def peek(self, name: str) -> str | type[T]:
        """Return a class if it is imported, or else its reference."""
        return self._entries[name]

    async def load(self, name: str) -> None:
        """Wait until a name can be looked up without an import. Failures are reported by the lookup."""
        if not self.is_loading(name):
            return
        attempt = self._attempts[name]
        ended = asyncio.wrap_future(attempt.ended)
        try:
            await asyncio.wait([ended], timeout=max(0, attempt.until_seconds - time.monotonic()))
        finally:
            ended.cancel()  # This drops only the wait. The import's own future is running, and cannot be cancelled.

    def is_loading(self, name: str) -> bool:
        """Start the import of a class if it needs one, and tell whether `load` would wait for it."""
        if not isinstance(self._entries.get(name), str):
            return False
        attempt = self._attempt(name)
        return not attempt.ended.done() and time.monotonic() < attempt.until_seconds

    @override
    def __getitem__(self, name: str) -> type[T]:
        """Return a class.

        Without an earlier `load`, a built-in class is imported here. A plugin is imported in a thread, and this waits for
        that only if the caller is not on the event loop.

        Raises:
            NotLoaded: its import has failed, or has not ended.
        """
        entry = self._entries[name]
        if not isinstance(entry, str):
            return entry
        if name not in self.plugins:
            try:
                built_in: type[T] = _resolved(entry)
            except ModuleNotFoundError:
                raise  # An optional library is missing. The caller names the extra that installs it.
            except (OSError, ImportError) as error:
                # Without a free file descriptor, a Python module raises `OSError`, and a compiled one `ImportError`.
                raise NotLoaded(f'this node cannot load "{name}" now; its log has the reason') from error
            self._entries[name] = built_in
            return built_in
        attempt = self._attempt(name)
        if not _is_on_event_loop():
            futures.wait([attempt.ended], max(0, attempt.until_seconds - time.monotonic()))
        reason = attempt.ended.result() if attempt.ended.done() else "its import has not ended yet"
        if isinstance(entry := self._entries[name], str):
            raise NotLoaded(f"this node cannot load {self.plugins[name]}: {reason}")
        return entry

    def _attempt(self, name: str) -> _Attempt:
        """Return the current import of a class; start one if there is none, or the pause after a failure is over."""
        with self._lock:
            previous = self._attempts.get(name)
            now = time.monotonic()
            if previous is not None:
                has_failed = previous.ended.done() and previous.ended.result() != ""
                is_retry_due = has_failed and now >= previous.until_seconds
                if not is_retry_due:
                    return previous
            attempt = _Attempt(futures.Future(), now + LOAD_SECONDS_MAX)
            attempt.ended.set_running_or_notify_cancel()
            # A daemon, because an import that hangs must not keep the process alive.
            threading.Thread(target=self._import, args=(name, attempt, previous), name="import", daemon=True).start()
            self._attempts[name] = attempt
            return attempt

    def _import(self, name: str, attempt: _Attempt, previous: _Attempt | None) -> None:
        reason = ""
        found = self._entries.get(name)
        try:
            if previous is not None:
                importlib.invalidate_caches()  # a missing library may have been installed
            if isinstance(found, str):
                found = _resolved(found)
                if check := self._checks.get(name):
                    check(name, found)
        except BaseException as error:  # noqa: BLE001  # the edge of a plugin, which may also call sys.exit
            reason = cause_of(error)
            # A module of `load_modules` that is not installed is not logged: the code that needs it reports that.
            is_optional = name in _MODULES and found == name and isinstance(error, ModuleNotFoundError)
            is_new_reason = previous is None or previous.ended.result() != reason
            if not is_optional and is_new_reason:
                log.error("cannot load a plugin", extra={"plugin": name, "reason": reason})  # noqa: TRY400  (one line)
        with self._lock:
            if self._attempts.get(name) is attempt:  # otherwise, the name was removed or replaced meanwhile
                self._attempts[name] = attempt._replace(until_seconds=time.monotonic() + RETRY_SECONDS)
                if found is not None and not reason:
                    self._entries[name] = found
            attempt.ended.set_result(reason)

    @override
    def __setitem__(self, name: str, loaded: type[T]) -> None:
        with self._lock:
            self._entries[name] = loaded
            self._attempts.pop(name, None)

    @override
    def __delitem__(self, name: str) -> None:
        with self._lock:
            del self._entries[name]
            for table in (self.plugins, self._checks, self._attempts):
                table.pop(name, None)

    @override
    def __contains__(self, name: object) -> bool:
        return name in self._entries

    @override
    def __iter__(self) -> Iterator[str]:
        return iter(self._entries)

    @override
    def __len__(self) -> int:
        return len(self._entries)


async def load_modules(*names: str) -> None:
    """Import modules as `Registry.load` does. The code that needs a module reports that it is missing."""
    for name in names:
        await _MODULES.setdefault(name, Registry({name: name})).load(name)


def cause_of(error: BaseException) -> str:
    """Return an exception of a plugin's code as one short line."""
    text = " ".join(redacted(str(error)[: 4 * REASON_CHARACTERS_MAX]).split())[:REASON_CHARACTERS_MAX]
    if isinstance(error, SystemExit):
        return f"it calls sys.exit({text})"
    return text if isinstance(error, Unfit) else f"{type(error).__name__}: {text}".removesuffix(": ")


def _resolved(reference: str) -> type:
    while True:
        try:
            return pkgutil.resolve_name(reference)  # type: ignore[no-any-return]  # plugins are checked by the caller
        except RuntimeError as error:
            # Python fails one of two threads that import a package and its module in opposite order; the other one goes on.
            if type(error).__name__ != "_DeadlockError":
                raise


def _is_on_event_loop() -> bool:
    with contextlib.suppress(RuntimeError):
        asyncio.get_running_loop()
        return True
    return False
