"""Calls to the directory."""

from collections.abc import Callable, Iterable
from typing import Final, TypeVar

from conclave.sdk import InternalError, InvalidRequest, MountContext, Unavailable
from conclave.sdk.connectors.external_calls import external_call
from conclave.sdk.connectors.ldap_client import Directory, DirectoryRejection, DirectorySettings, connected, hidden

T = TypeVar("T")
TARGET: Final = "directory"
"""The target that leases and scheduled tasks wait for while the directory is unreachable."""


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
        async with external_call("ldap", "session"):
            return await ctx.call(run)
    except DirectoryRejection as rejection:
        text = hidden(str(rejection), (*secrets, *settings.passwords))
        raise Unavailable(text) if rejection.is_login else InvalidRequest(text) from None


def failure(text: str) -> InternalError:
    """Return an error that Vault returns with status 500, in its form."""
    return InternalError(f"1 error occurred:\n\t* {text}\n\n")
