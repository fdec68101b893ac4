"""A *session*: the connection through which one request or job calls an LDAP directory.

The LDAP client blocks, so each of its calls runs in a thread.

* Each LDAP request is an `external_call` of its own. So a cancelled request, or a former leader, sends no further change.
* An LDAP request is repeated if the directory is busy, and an idempotent one also after a broken connection.
* A rejected login is repeated if the settings have changed meanwhile, as they do when `bindpass` is rotated.
"""

import asyncio
import threading
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import ExitStack, asynccontextmanager, nullcontext
from typing import Final

from msgspec import Struct

from conclave.sdk import InvalidRequest, MountContext, Unavailable
from conclave.sdk.connectors.deadlines import seconds_left
from conclave.sdk.connectors.external_calls import external_call
from conclave.sdk.connectors.http_client import ConnectionLost, NotSent
from conclave.sdk.connectors.ldap_client import (
    Directory,
    DirectoryBusy,
    DirectoryRejection,
    DirectorySettings,
    EntryChange,
    connected,
    hidden,
)
from conclave.sdk.connectors.retries import ATTEMPTS_MAX, UNTIL_DEADLINE, Backoff

TARGET: Final = "directory"
"""The target that leases and scheduled tasks wait for while the directory is unreachable."""
SESSIONS_MAX: Final = 32
"""Limit of a mount's sessions; further ones wait."""


class LoginRejected(NotSent):
    """The directory does not accept the user and passwords of a session; `code` is its result code."""

    def __init__(self, message: str, code: int = 0) -> None:
        super().__init__(message)
        self.code = code


@asynccontextmanager
async def open_session(
    ctx: MountContext, settings: Callable[[], DirectorySettings], *secrets: str
) -> AsyncIterator[Session]:
    """Connect and log in. `settings` is called for each connection; `secrets` are passwords that no message may quote.

    Raises:
        InvalidRequest: the enclosed code has raised `DirectoryRejection`.
        NotSent: the directory is unreachable, or rejects the login.
    """
    session = Session(ctx, settings, secrets)
    async with _slot(ctx, "sessions", SESSIONS_MAX):
        try:
            await session.connect()
            yield session
        except DirectoryRejection as rejection:
            raise InvalidRequest(hidden(str(rejection), secrets)) from None
        finally:
            session.close()


@asynccontextmanager
async def _slot(ctx: MountContext, name: str, count: int) -> AsyncIterator[None]:
    """Wait until fewer than `count` blocks of this mount hold a slot with this name, and hold one during the block."""
    slots = ctx.resource(name, _Limit(count), _Slots)
    try:
        async with asyncio.timeout(seconds_left()):
            await slots.acquire()
    except TimeoutError:
        raise NotSent("too many requests are waiting for the directory; try again") from None
    try:
        yield
    finally:
        slots.release()


class Session:
    """A connection that is opened again if it breaks. Its methods raise `DirectoryRejection` and `Unavailable`."""

    def __init__(self, ctx: MountContext, settings: Callable[[], DirectorySettings], secrets: Sequence[str]) -> None:
        self._ctx = ctx
        self._settings = settings
        self._secrets = secrets
        self._directory: Directory | None = None
        self._opened = ExitStack()  # closes the current connection
        self._in_use = threading.Lock()  # held by the thread of a call, which goes on even if the call is cancelled
        self._is_closed = False

    async def read[T](self, search: Callable[[Directory], T]) -> T:
        """Run a search. Without a response, it raises `NotSent`: nothing has changed."""
        try:
            return await self._request(search, is_idempotent=True)
        except Unavailable as error:
            raise NotSent(*error.messages) from None

    async def change(self, change: EntryChange, *, is_idempotent: bool = False) -> None:
        """Send a change. Unless it is idempotent, a rejection or `NotSent` means that it had no effect."""
        await self._request(lambda directory: directory.change(change), is_idempotent=is_idempotent)

    async def connect(self) -> Directory:
        """Return the connection, after opening it if necessary."""
        backoff = Backoff()
        while self._directory is None:
            settings = self._settings()
            # If the password may be wrong, parallel logins could lock the account. So they then run one at a time.
            turn = _slot(self._ctx, "logins", count=1) if settings.is_unsure else nullcontext()
            try:
                async with turn:
                    self._directory = await self._call(self._open, settings)
            except DirectoryRejection as rejection:
                if self._settings() == settings:  # Otherwise, the loop tries the new settings.
                    raise LoginRejected(str(rejection), rejection.code) from None
            except DirectoryBusy:
                if not await backoff.pause():
                    raise
        return self._directory

    def close(self) -> None:
        """Close the connection without blocking. If the thread of a cancelled call still uses it, that thread does it."""
        self._is_closed = True
        if self._in_use.acquire(blocking=False):
            self._opened.close()
            self._in_use.release()

    async def _request[T](self, send: Callable[[Directory], T], *, is_idempotent: bool) -> T:
        backoff = Backoff(UNTIL_DEADLINE)
        while True:
            directory = await self.connect()
            try:
                return await self._call(send, directory)
            except (DirectoryBusy, ConnectionLost) as error:
                if isinstance(error, ConnectionLost):  # The request may have had its effect.
                    self._directory = None
                    attempts = backoff.failures + 1  # `pause` has not counted this one yet.
                    may_repeat = is_idempotent and attempts < ATTEMPTS_MAX
                else:
                    may_repeat = True
                if not (may_repeat and await backoff.pause()):
                    raise type(error)(hidden(str(error), self._secrets)) from None

    def _open(self, settings: DirectorySettings) -> Directory:
        self._opened.close()
        return self._opened.enter_context(connected(settings))

    async def _call[A, T](self, work: Callable[[A], T], argument: A) -> T:
        def run() -> T:
            try:
                with self._in_use:
                    return work(argument)
            finally:
                if self._is_closed:  # `close` could not close the connection while this thread was using it.
                    self.close()

        async with external_call("ldap", "session"):
            return await self._ctx.call(run)


# `ctx.resource` keeps the semaphores of a mount between requests. It needs a struct as their settings, and their `aclose`.
class _Limit(Struct, frozen=True):
    count: int


class _Slots(asyncio.Semaphore):
    def __init__(self, limit: _Limit) -> None:
        super().__init__(limit.count)

    async def aclose(self) -> None:
        """Do nothing: each session closes its own connection."""
