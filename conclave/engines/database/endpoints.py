"""Compares the hosts that database connections lead to. Names are not resolved.

`exposure.py` checks whether a changed connection has a new remote host. `rotation.py` checks whether a static role's account
may be the one with which another connection logs in.

An *endpoint* is a host with its port. A Unix socket without a port is `(None, 0)`.
"""

from itertools import product

from conclave.engines.database.plugins import plugin_class, plugin_or_base
from conclave.engines.database.records import Connection
from conclave.sdk import RequestError
from conclave.sdk.databases import Settings
from conclave.sdk.formats import are_local


def remote_hosts(connection: Connection) -> set[str]:
    """Return the hosts that are not this machine, in lower case."""
    return {host.lower() for host, _ in _endpoints(connection) if host and not are_local([host])}


def share_local_server(one: Connection, other: Connection) -> bool:
    """Tell whether both may reach the same server on this machine. A socket without a port may belong to any port."""
    if plugin_or_base(one).library != plugin_or_base(other).library:  # Their plugins use different drivers.
        return False
    pairs = product(_local_ports(one), _local_ports(other))
    return any(first == second or 0 in {first, second} for first, second in pairs)


def _local_ports(connection: Connection) -> set[int]:
    return {port for host, port in _endpoints(connection) if are_local([host])}


def _endpoints(connection: Connection) -> set[tuple[str | None, int]]:
    """Return the endpoints; none if this node lacks the plugin, or the plugin rejects the connection's details."""
    # This does not connect, so a placeholder serves as the password.
    settings = Settings(connection.plugin, connection.details, connection.username, passwords=("password",))
    try:
        return plugin_class(connection.plugin).endpoints(settings)
    except RequestError:
        return set()
