"""Calls to the database of a connection, for all plugins: their deadline, and when they are repeated.

A *connection* is the stored configuration of one database, and a *plugin* is the driver for one type of database. The error
of a call decides what happens next (`sdk/databases/__init__.py` defines the errors):

    NotReady         The call had no effect, so it is repeated. When no time or attempt is left, it becomes `NotAdmitted`.
    ConnectionLost   The call may have had an effect, so only an idempotent one is repeated. The final error is `Unavailable`.
    any other        The call is not repeated, except after a `NotReached` if the connection's settings have just changed.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from conclave.engines.database.exposure import advice_about_tls
from conclave.engines.database.fields import is_allowed
from conclave.engines.database.plugins import load_plugin, open_plugin
from conclave.engines.database.records import CONNECTIONS, Connection
from conclave.sdk import Context, InternalError, MountContext, Unavailable
from conclave.sdk.connectors.deadlines import seconds_left
from conclave.sdk.connectors.external_calls import external_call
from conclave.sdk.connectors.http_client import ConnectionLost
from conclave.sdk.connectors.retries import UNTIL_DEADLINE, Backoff
from conclave.sdk.databases import NotAdmitted, NotReached, NotReady, Plugin, Settings
from conclave.sdk.errors import InvalidReference

GRACE_SECONDS: Final = 0.05
"""Added to the timeout here, so that a plugin's own timeout comes first: only the plugin knows if it has sent anything."""
RETRY_SECONDS_MAX: Final = 15
"""How long `call` repeats a call: long enough for a database's restart or election."""
_IDEMPOTENT: Final = frozenset({"verify", "exists", "renew", "delete"})


async def call[T](ctx: MountContext, name: str, operation: str, work: Callable[[Plugin], Awaitable[T]]) -> T:
    """Run `work` on the plugin of the connection `name`. Each attempt has the connection's latest settings.

    `operation` is the name of the plugin's method that `work` calls. It decides whether the call is idempotent.
    """

    async def attempt() -> T:
        await load_plugin(stored_connection(ctx, name).plugin)
        settings = settings_of(ctx, stored_connection(ctx, name))
        try:
            return await work(ctx.resource(CONNECTIONS.path(name), settings, open_plugin))
        except NotReached as error:
            # Nothing was sent: the database is unreachable, or has rejected the login. `NotReady` and `NotAdmitted` are kinds
            # of this error. The settings may have changed during the login, as when a rotation replaces the password. Then
            # `NotReady` gives the new ones another attempt.
            if settings != settings_of(ctx, stored_connection(ctx, name)):
                raise NotReady(*error.messages) from None
            raise

    try:
        return await _repeated(operation, attempt, Backoff(attempts_max=UNTIL_DEADLINE, seconds_max=RETRY_SECONDS_MAX))
    except NotAdmitted as error:
        if advice := advice_about_tls(ctx, stored_connection(ctx, name)):
            raise NotAdmitted(f"{error}{advice}") from None
        raise


async def verify(opened: Plugin) -> str:
    """Log in with settings that are not stored, and return the valid password."""
    return await _repeated("verify", opened.verify, Backoff())


async def try_out(ctx: Context, opened: Plugin) -> None:
    """Log in with the settings of a write, and warn if the database would not keep changes of accounts."""
    await verify(opened)
    if warning := await _repeated("verify", opened.try_saving, Backoff()):
        ctx.warn(warning)


async def _repeated[T](operation: str, attempt: Callable[[], Awaitable[T]], backoff: Backoff) -> T:
    # `backoff.pause` waits for the next attempt, or returns False if no time or attempt is left.
    while True:
        try:
            async with external_call("database", operation), asyncio.timeout(seconds_left() + GRACE_SECONDS):
                return await attempt()
        except TimeoutError:
            raise Unavailable("the database did not respond in time") from None
        except NotReady as error:
            if not await backoff.pause():
                raise NotAdmitted(*error.messages) from None
        except ConnectionLost as error:
            if not (operation in _IDEMPOTENT and await backoff.pause()):
                raise Unavailable(*error.messages) from None


def stored_connection(ctx: Context, name: str) -> Connection:
    """Return a connection, which the caller must not change; or raise `InvalidRequest`."""
    connection = ctx.storage.recall(CONNECTIONS.path(name), Connection)
    if connection is None:
        raise InvalidReference(f'failed to find entry for connection with name: "{name}"')
    return connection


def connection_of(ctx: Context, name: str, role: str) -> Connection:
    """Return the connection of a role.

    Raises:
        InvalidRequest: there is none.
        InternalError: the role may not use it.
    """
    connection = stored_connection(ctx, name)
    if not is_allowed(connection, role):
        raise InternalError(f'"{role}" is not an allowed role')
    return connection


def settings_of(ctx: Context, connection: Connection) -> Settings:
    """Return what a connection is opened with."""
    # During a rotation, either stored password may be the valid one. Logins try the current one, and then any other next one.
    passwords = tuple(dict.fromkeys((connection.password, connection.next_password or connection.password)))
    return Settings(
        connection.plugin,
        connection.details,
        connection.username,
        passwords,
        connection.opened,
        is_confined=bool(ctx.request.namespace),
        defaults_to_tls=connection.defaults_to_tls,
        defaults_to_scram=connection.defaults_to_scram,
    )
