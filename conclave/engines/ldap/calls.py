"""Calls to the directory, and the order in which passwords are changed."""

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
"""What leases and planned tasks wait for if it cannot be reached."""
TURN_SECONDS_MAX: Final = 1.5
"""How long a request waits for its turn: with a call to the directory, it still ends within `contract.CALL_SECONDS_MAX`."""


async def ask(
    ctx: MountContext, settings: DirectorySettings, work: Callable[[Directory], T], *, secrets: Iterable[str] = ()
) -> T:
    """Do something in the directory; `secrets` are passwords that no message may quote.

    Raises:
        InvalidRequest: the directory rejects.
        Unavailable: it cannot be reached, or does not let the engine in.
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
    """Return an error that Vault answers with 500, in its form."""
    return InternalError(f"1 error occurred:\n\t* {text}\n\n")


class _Nothing(Struct, frozen=True):
    """Turns need no settings."""


class _Turns(Lasting):
    """A lock for each account whose password is being changed."""

    def __init__(self, _: _Nothing) -> None:
        self.locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def aclose(self) -> None:
        """Nothing is open."""


@asynccontextmanager
async def in_turn(ctx: MountContext, names: Iterable[str]) -> AsyncIterator[None]:
    """Wait until nobody else changes the passwords of these accounts: the last one that is set must be the one that is kept.

    Raises:
        Unavailable: that takes too long.
    """
    turns = ctx.resource("turns", _Nothing(), _Turns)
    async with AsyncExitStack() as stack:
        try:
            async with asyncio.timeout(TURN_SECONDS_MAX):
                for name in sorted(set(names)):
                    await stack.enter_async_context(turns.locks.setdefault(name, asyncio.Lock()))
        except TimeoutError:
            raise Unavailable("the password is being changed by another request; try again") from None
        yield
