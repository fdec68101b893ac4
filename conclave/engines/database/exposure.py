"""Gives database connections and roles safe defaults, and reports the stored ones that lack them.

* Verified TLS to other hosts: see `sdk/connectors/default_tls.py`. Each plugin applies `Settings.defaults_to_tls`.
* PostgreSQL gets a SCRAM *verifier*, a salted hash, instead of each password, because it logs statements with their values.
* A new role gets no rights that its statements do not name.

A connection is *exposed* if it reaches another host without verified TLS. Imported connections and those of earlier releases
lack the defaults, and must keep working. An *opt-out* is a written setting that exposes a connection in spite of the default,
such as `sslmode=disable`.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from msgspec import structs

from conclave.engines.database.drivers.postgresql_passwords import may_need_text
from conclave.engines.database.endpoints import remote_hosts
from conclave.engines.database.plugins import plugin_class, plugin_or_base
from conclave.engines.database.records import CONNECTIONS, ROLES, STATIC_ROLES, Connection
from conclave.sdk import Context, InvalidRequest, RequestError
from conclave.sdk.connectors.default_tls import exposure, tls_advice
from conclave.sdk.databases import Settings, scanned
from conclave.sdk.databases.statements import expanded, has_statements
from conclave.sdk.engine.risks import Risk
from conclave.sdk.listing import names_in

AUTHENTICATION: Final = "password_authentication"
SCRAM: Final = "scram-sha-256"


def with_safe_defaults(ctx: Context, before: Connection | None, written: Connection) -> Connection:
    """Return a connection that a client writes, with the defaults that it gets. `before` is the stored one, if any.

    A new connection gets both defaults. A stored one that needs a default off keeps it off. But a new host or a removed
    opt-out turns on the default of TLS, and another plugin turns on that of SCRAM.
    """
    if before is None or not _keeps_old_tls(ctx, before, written):
        written = structs.replace(written, defaults_to_tls=True)
    if before is None or before.plugin != written.plugin or _uses_scram(before):
        written = structs.replace(written, defaults_to_scram=True)
    return written


def _keeps_old_tls(ctx: Context, before: Connection, written: Connection) -> bool:
    """Tell whether a write leaves the default of TLS off.

    That holds for an exposed connection without the default, unless the write adds a host or removes an opt-out.
    """
    # Here and below, `_securing_fields` serves as a test: its result is empty unless the connection is exposed.
    if before.defaults_to_tls or not _securing_fields(ctx, before):
        return False
    # A connection has an opt-out if it would be exposed even with the default.
    had_opt_out = bool(_securing_fields(ctx, structs.replace(before, defaults_to_tls=True)))
    has_opt_out = bool(_securing_fields(ctx, structs.replace(written, defaults_to_tls=True)))
    loses_opt_out = had_opt_out and not has_opt_out
    return remote_hosts(written) <= remote_hosts(before) and not loses_opt_out


async def check_switch_to_scram(ctx: Context, name: str, before: Connection | None, written: Connection) -> None:
    """Raise `InvalidRequest` if statements that got passwords as text would get verifiers, and may not work with them."""
    if before is None:
        return
    stops_sending_text = _sends_text(before) and not _sends_text(written)
    if not stops_sending_text or before.plugin != written.plugin:
        return
    await _check_statements("root_rotation_statements", written.root_rotation_statements)
    async for role_name in names_in(ctx.storage, "role"):
        role = ROLES.get(ctx, role_name)
        if role and role.db_name == name:
            await _check_statements(f"roles/{role_name}", role.creation_statements)
    async for role_name in names_in(ctx.storage, "static-role"):
        static_role = STATIC_ROLES.get(ctx, role_name)
        if static_role and static_role.db_name == name:
            await _check_statements(f"static-roles/{role_name}", static_role.rotation_statements)


async def _check_statements(owner: str, statements: Sequence[str]) -> None:
    # `scanned` runs the check in a thread if the statements are long.
    if await scanned(statements, lambda: may_need_text(statements)):
        raise InvalidRequest(
            f"{AUTHENTICATION} cannot become {SCRAM}, because {owner} may need {{{{password}}}} as text; change those "
            "statements first, or give them a connection of their own"
        )


def advice_about_tls(ctx: Context, connection: Connection) -> str:
    """Return the end of the message about a failed login; empty unless only the default makes it use verified TLS."""
    # An exposed connection does not use verified TLS, so the default has not caused the failure.
    if _securing_fields(ctx, connection):
        return ""
    # Nor has it if the connection is safe even without the default: its host is local, or its own fields require TLS.
    if not _securing_fields(ctx, structs.replace(connection, defaults_to_tls=False)):
        return ""
    plugin = plugin_class(connection.plugin)
    return tls_advice(plugin.ca_field, plugin.tls_opt_out)


def risks_of_connection(ctx: Context, name: str) -> Iterator[Risk]:
    """Yield what a connection exposes."""
    connection = CONNECTIONS.get(ctx, name)
    if connection is None:
        return
    if fields := _securing_fields(ctx, connection):
        yield exposure(fields)
    if _sends_text(connection):
        yield Risk("it sends new passwords as text, which the database can log", {AUTHENTICATION: SCRAM})


def risks_of_role(ctx: Context, name: str) -> Iterator[Risk]:
    """Yield the risk of a role that has Vault's default statements, written or not."""
    role = ROLES.get(ctx, name)
    if role is None:
        return
    # `unsafe_creation` has Vault's default statements if they give too many rights, as for Redis. Otherwise it is empty.
    unsafe = plugin_or_base(CONNECTIONS.get(ctx, role.db_name)).unsafe_creation
    if unsafe and expanded(_unwritten_statements(ctx, name) or role.creation_statements) == expanded(unsafe):
        yield Risk("its accounts can read every key", {"creation_statements": '["~PREFIX*", "+@read"]'})


def recovered_role(ctx: Context, name: str, shown: dict[str, Any]) -> dict[str, Any]:
    """Return the fields that give a role from a snapshot the rights that it had; `shown` is what a read of it shows."""
    if statements := _unwritten_statements(ctx, name):
        return shown | {"creation_statements": statements}
    return shown


def _unwritten_statements(ctx: Context, name: str) -> list[str]:
    """Return Vault's default statements if an imported or older role without statements still gets them; otherwise none."""
    role = ROLES.get(ctx, name)
    # `needs_statements` marks a role that never gets the unsafe default. Every new role has it.
    if role is None or role.needs_statements or has_statements(role.creation_statements):
        return []
    return plugin_or_base(CONNECTIONS.get(ctx, role.db_name)).unsafe_creation


def _securing_fields(ctx: Context, connection: Connection) -> Mapping[str, str]:
    """Return the fields that would give an exposed connection verified TLS; empty if it is not exposed.

    A connection that this node cannot open sends nothing, so it is not exposed.
    """
    settings = Settings(
        connection.plugin,
        connection.details,
        connection.username,
        passwords=("password",),  # a placeholder, because no connection is opened
        is_confined=bool(ctx.request.namespace),
        defaults_to_tls=connection.defaults_to_tls,
    )
    try:
        return plugin_class(connection.plugin).securing_fields(settings)
    except RequestError:
        return {}


def _sends_text(connection: Connection) -> bool:
    """Tell whether a connection sends passwords as text, although its plugin could send verifiers."""
    return AUTHENTICATION in (plugin_or_base(connection).connection_fields or ()) and not _uses_scram(connection)


def _uses_scram(connection: Connection) -> bool:
    if written := connection.details.get(AUTHENTICATION):
        return bool(written == SCRAM)
    return connection.defaults_to_scram
