"""The interface through which this package sends requests to the server.

An *application* is a role of an auth method, with its grants. Both the command line and the web interface set applications
up, and each has its own client. So each implements `Api`: in `cli/commands/application.py` and `ui/pages/guides/folders.py`.
"""

from typing import Any, Final, Protocol

from conclave.client.errors import ServerError

GRANTS: Final = "sys/access/grants"
MOUNTS: Final = "sys/internal/ui/mounts"


class Refused(ServerError):
    """The server found a write invalid, so that write has had no effect."""


class Api(Protocol):
    """The requests of a command or a page. A failed request raises the error type of that implementation's client."""

    async def read(self, path: str, /, **query: str) -> dict[str, Any]:
        """Return the data at a path; empty if there is none. A denial must raise, and not look like missing data."""

    async def names(self, path: str) -> list[str] | None:
        """Return all names of a list; None if the token may not list it."""

    async def is_empty(self, path: str) -> bool | None:
        """Tell whether a list has no names; None if the token may not list it."""

    async def write(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        """Write to a path. Return the data of the response, and keep its warnings for the user."""

    async def attempt(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        """Like `write`, but raise `Refused` if the server finds the request invalid, so that the caller can handle that."""

    async def take_back(self, path: str) -> None:
        """Delete a record that was just written, if the token may do so."""

    async def require(self, *paths: str) -> None:
        """Raise a denial if the token may not write one of these paths."""
