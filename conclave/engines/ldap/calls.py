"""Calls to the directory, and the locks that serialize password changes."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Final, TypeVar
from weakref import WeakValueDictionary

from msgspec import Struct

from conclave.sdk import InternalError, InvalidRequest, MountContext, Unavailable
from conclave.sdk.connectors.ldap_client import Directory, DirectoryRejection, DirectorySettings, connected, hidden
from conclave.sdk.connectors.resources import Lasting

T = TypeVar("T")
TARGET: Final = "directory"
"""The target that leases and scheduled tasks wait for while the directory is unreachable."""
LOCK_SECONDS_MAX: Final = 1.5
"""How long a request waits for a lock: with a call to the directory, it still finishes within `CALL_SECONDS_MAX`."""


async def call_directory(
    ctx: MountContext, settings: DirectorySettings, work: Callable[[Directory], T], *, secrets: Iterable[str] = ()
) -> T:
    """Run `work` on a connection to the directory; `secrets` are passwords that no message may quote.

    Raises:
        InvalidRequest: the directory rejects.
        Unavailable: it is unreachable, or rejects the engine's login.
    """

    def run() -> T:
        with connected(settings) as directory:
            return work(directory)

    try:
        return await ctx.call(run)
    except DirectoryRejection as rejection:
        text = hidden(str(rejection), (*secrets, *settings.passwords))
        raise Unavailable(text) if rejection.is_login else InvalidRequest(text) from None


def failure(text: str) -> InternalError:
    """Return an error that Vault returns with status 500, in its form."""
    return InternalError(f"1 error occurred:\n\t* {text}\n\n")


class _NoSettings(Struct, frozen=True):
    """The locks need no settings."""


class _PasswordLocks(Lasting):
    """A lock for each account whose password is being changed."""

    def __init__(self, _: _NoSettings) -> None:
        self.locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def aclose(self) -> None:
        """Nothing is open."""


@asynccontextmanager
async def locked(ctx: MountContext, names: Iterable[str]) -> AsyncIterator[None]:
    """Lock these accounts against other password changes: the last password that is set must be the one that is stored.

    Raises:
        Unavailable: that takes too long.
    """
    passwords = ctx.resource("password-locks", _NoSettings(), _PasswordLocks)
    async with AsyncExitStack() as stack:
        try:
            async with asyncio.timeout(LOCK_SECONDS_MAX):
                for name in sorted(set(names)):
                    await stack.enter_async_context(passwords.locks.setdefault(name, asyncio.Lock()))
        except TimeoutError:
            raise Unavailable("the password is being changed by another request; try again") from None
        yield
