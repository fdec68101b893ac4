"""What a run needs from an external system and its engine."""

from abc import ABC, abstractmethod
from collections.abc import Mapping
from enum import StrEnum
from typing import Any, Final

from tests.e2e.processes.load import CLIENTS

BRIEF: Final = "brief"
LASTING: Final = "lasting"
TTLS: Final = {BRIEF: 5, LASTING: 3600}
"""The roles that clients ask for, and how many seconds their leases live."""
MAX_TTL_SECONDS: Final = 24 * 3600


class Outage(StrEnum):
    """How a round loses the external system."""

    NONE = "none"
    STOP = "stop"
    CRASH = "crash"
    HANG = "hang"


class Away(Exception):
    """The external system does not respond."""


class Rejected(Exception):
    """It does not accept credentials."""


class Lender(ABC):
    """A running external system. The defaults suit the database engine."""

    clients = CLIENTS

    def mount(self, role: str) -> str:
        """Return the mount that has a role of `TTLS`."""
        del role
        return "database"

    def username(self, data: Mapping[str, Any]) -> str:
        """Return the account of the credentials in a response."""
        return str(data["username"])

    @abstractmethod
    def settings(self) -> list[tuple[str, dict[str, Any]]]:
        """Return the paths and bodies of the writes that create the mounts and the roles."""

    @abstractmethod
    async def accounts(self) -> dict[str, float]:
        """Return the engine's accounts, and until when the system accepts each: infinite if accounts do not expire.

        Raises:
            Away: it does not respond.
        """

    @abstractmethod
    async def log_in(self, data: Mapping[str, Any]) -> None:
        """Try the credentials in a response.

        Raises:
            Away, Rejected: they do not work.
        """

    @abstractmethod
    def take_down(self, outage: Outage) -> None:
        """Begin an outage; this runs in a thread."""

    @abstractmethod
    def bring_up(self, outage: Outage) -> None:
        """End it."""

    @abstractmethod
    async def aclose(self) -> None:
        """Close what `accounts` keeps open."""
