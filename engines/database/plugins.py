"""Kinds of databases: what each of them has to do, and which there are.

A new kind is a class like `Plugin` and a line in `PLUGINS`. Drivers are optional: each is imported when a connection is first
opened.
"""

import importlib
from collections.abc import Sequence
from typing import Any, ClassVar, Final, Protocol, cast

from msgspec import Struct

from conclave.core.errors import InvalidRequest, RequestError, Unavailable


class Settings(Struct, frozen=True):
    """What a connection is opened with.

    Attributes:
        details: the plugin's fields, as they were written.
        username: of the engine's account.
        passwords: of that account; the first that opens the database counts.
        opened: see `records.Connection`.
        is_confined: whether it is in a namespace, and so must not use the node's files, sockets and passwords.
    """

    plugin: str
    details: dict[str, Any]
    username: str
    passwords: tuple[str, ...]
    opened: int = 0
    is_confined: bool = False

    def __repr__(self) -> str:
        return f"Settings({self.plugin!r})"


class NotReached(Unavailable):
    """The database was not asked for anything: it cannot be reached, or does not let the engine in."""


class Refused(InvalidRequest):
    """The database refuses a statement; nothing has changed."""


class Plugin(Protocol):
    """An open database. Each method can raise `NotReached`, `Refused`, or `Unavailable` if the outcome is unknown."""

    name_template: ClassVar[str]
    default_creation: ClassVar[list[str]]
    """Statements for roles that have none; none: such a role is refused."""

    def __init__(self, settings: Settings) -> None:
        """Take the settings; nothing is opened yet.

        Raises:
            InvalidRequest: a field is missing or cannot be used.
        """

    async def verify(self) -> str:
        """Log in, and return the password that is valid."""

    async def create(self, name: str, password: str, expires_ns: int, statements: Sequence[str]) -> None:
        """Make an account."""

    async def renew(self, name: str, expires_ns: int, statements: Sequence[str]) -> None:
        """Let an account live longer."""

    async def delete(self, name: str, statements: Sequence[str]) -> None:
        """Delete an account, if it is there."""

    async def set_password(self, name: str, password: str, statements: Sequence[str]) -> None:
        """Give an existing account another password."""

    async def aclose(self) -> None:
        """Close all connections."""


PLUGINS: Final[dict[str, tuple[str, str]]] = {
    "postgresql-database-plugin": ("postgresql", "PostgreSql"),
    "mysql-database-plugin": ("mysql", "MySql"),
    "mysql-aurora-database-plugin": ("mysql", "OldMySql"),
    "mysql-rds-database-plugin": ("mysql", "OldMySql"),
    "mysql-legacy-database-plugin": ("mysql", "OldMySql"),
    "redis-database-plugin": ("redis", "Redis"),
    "valkey-database-plugin": ("redis", "Redis"),
}
"""Module and class of each plugin name."""


def plugin_class(name: str) -> type[Plugin]:
    """Return what works with a kind of database.

    Raises:
        InvalidRequest: there is no such plugin.
    """
    if name not in PLUGINS:
        known = ", ".join(PLUGINS)
        raise InvalidRequest(f"unknown plugin {name!r}; this server has {known}")
    module, kind = PLUGINS[name]
    return cast("type[Plugin]", getattr(importlib.import_module(f"conclave.engines.database.{module}"), kind))


def driver(module: str, extra: str) -> Any:
    """Import a database's driver.

    Raises:
        InvalidRequest: it is not installed; the message names the extra that brings it.
    """
    try:
        return importlib.import_module(module)
    except ImportError:
        raise InvalidRequest(
            f"the driver {module!r} is not installed on this node: install Conclave with the extra '{extra}'"
        ) from None


def open_plugin(settings: Settings) -> Plugin:
    """Return a database that opens its connections when they are needed."""
    return plugin_class(settings.plugin)(settings)


def reason(error: BaseException) -> str:
    """Return the message of a driver's error, or of the system's."""
    if isinstance(error, RequestError):
        return str(error)
    return str(error) or type(error).__name__
