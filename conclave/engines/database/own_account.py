"""Keeps a stored or imported static role from showing the password of an account with which a connection logs in.

A static role manages an existing database account, and shows its password. If that is the *own account* of one of the mount's
connections, a reader would get the mount's rights. A write of such a role is rejected. But a role may be imported, or older
than the connection, so reads and reports check it, too (`sdk/root_credentials/own_account.py`).

In MySQL, the same name at another host is another account, a *namesake*. Only the database can tell them apart.
"""

from collections.abc import Callable, Iterator
from itertools import islice
from typing import Final

from conclave.engines.database.records import CONNECTIONS, STATIC_ROLES, Connection, StaticRole
from conclave.engines.database.rotation import check_not_own, has_same_user
from conclave.sdk import Context, Later, Response
from conclave.sdk.engine.risks import Risk
from conclave.sdk.listing import PIECE_NAMES, all_paths
from conclave.sdk.root_credentials.own_account import own_account_risk

COMPARED_MAX: Final = 64
"""How many connections a read compares with, besides that of its role. A write compares with all."""


def read_unless_own(ctx: Context, name: str, read: Callable[[], Response | Later]) -> Response | Later:
    """Call `read`, unless the role has a connection's account.

    The result is a coroutine if the role has the user name and a server of a connection, because the database is then asked.

    Raises:
        InvalidRequest: the role has a connection's account, or the database cannot rule that out.
    """
    role = STATIC_ROLES.get(ctx, name)
    if role is None:
        return read()
    suspects = _with_same_user(ctx, role)
    if not suspects:
        return read()

    async def checked() -> Response:
        for connection in suspects:
            await check_not_own(ctx, role, CONNECTIONS.get(ctx, role.db_name), connection)
        outcome = read()
        return outcome if isinstance(outcome, Response) else await outcome

    return checked()


def risks_of_static_role(ctx: Context, name: str) -> Iterator[Risk]:
    """Yield the risk of a static role that has a connection's account."""
    role = STATIC_ROLES.get(ctx, name)
    # The database is not asked here, so a possible namesake is not reported.
    if role and not all(_may_be_namesake(role, each) for each in _with_same_user(ctx, role)):
        yield own_account_risk()


def _may_be_namesake(role: StaticRole, connection: Connection) -> bool:
    """Tell whether the role may have another MySQL account of the same name: its password is known, and differs."""
    return connection.plugin.startswith("mysql") and role.password not in {"", connection.password}


def _with_same_user(ctx: Context, role: StaticRole) -> list[Connection]:
    """Return the connections that have the user name and a server of a role."""
    # Only one piece of the unordered names is read, so that this needs one step, whether or not the names are cached.
    piece = islice(all_paths(ctx.storage, "config"), PIECE_NAMES)
    listed = sorted(piece)[:COMPARED_MAX]
    connections = {name: ctx.storage.recall(CONNECTIONS.path(name), Connection) for name in (role.db_name, *listed)}
    used = connections[role.db_name]  # the role's own connection
    return [each for each in connections.values() if each and has_same_user(role, used, each)]
