"""Tells a restore about the passwords in this engine's records: those of connections, and those of static roles.

If the engine has rotated a password since a snapshot, the one in that snapshot no longer works. So a restore keeps the newer
password, provided that it is still for the same *logins*: the same user at the same servers. `sdk/engine/restores.py`
explains `Compared` and `Rotated`.
"""

from collections.abc import Hashable
from operator import attrgetter
from typing import Final

from conclave.engines.database.records import CONNECTIONS, Connection, StaticRole
from conclave.engines.database.rotation import ROOT_TASK, STATIC_TASK, account_of
from conclave.sdk import Storage
from conclave.sdk.engine.restores import Compared, Loss, Rotated, taking
from conclave.sdk.root_credentials.schedule import schedule_in


def _logins(connection: Connection, *user: Hashable) -> list[Hashable]:
    """Return a login for each server of a connection. `user` has the values that together identify the account."""
    _, servers = account_of(connection)
    has_address_field = "connection_url" in connection.details or "host" in connection.details
    if not (servers and has_address_field):
        # The servers are not known for sure, and any setting may be the address. So all settings together stand for it.
        servers = {repr(sorted(connection.details.items()))}
    return [(connection.plugin, server, user) for server in servers]


def _root_logins(_storage: Storage, connection: Connection) -> list[Hashable]:
    if not connection.password:
        return []
    user, _ = account_of(connection)
    return _logins(connection, user)


def _static_logins(storage: Storage, role: StaticRole) -> list[Hashable]:
    # Two more values identify the account, besides its name. `moved_ns` changes when the connection is given a new address
    # together with a password. The rotation statements choose the account that is changed.
    path = CONNECTIONS.path(role.db_name)
    connection = storage.get(path, Connection)
    moved_ns = schedule_in(storage, path).moved_ns
    return _logins(connection, role.username, moved_ns, *role.rotation_statements) if connection else []


COMPARED: Final = (
    Compared(
        Loss.ROOT_CREDENTIALS,
        "config/",
        Connection,
        values=attrgetter("password", "next_password"),
        rotated=Rotated(
            logins=_root_logins,
            merge=taking("password", "next_password"),
            tasks=lambda name, _: [ROOT_TASK + name],
            unfinished=lambda connection: [connection.next_password],
        ),
    ),
    Compared(
        Loss.STATIC_CREDENTIALS,
        "static-role/",
        StaticRole,
        values=attrgetter("password", "next_password"),
        name=lambda name, _: f"static-roles/{name}",
        rotated=Rotated(
            logins=_static_logins,
            merge=taking("password", "next_password", "attempts", "rotated_ns", "doubt"),
            tasks=lambda name, _: [STATIC_TASK + name],
            unfinished=lambda role: [role.next_password],
            rotated_ns=lambda role: role.rotated_ns if role.password else 0,
        ),
    ),
)
