"""Keeps statements from reaching the database if one of their placeholders has no value.

Each kind of statements has values for only some placeholders (`Purpose`). A renewal has no password, for example. If its
statement `ALTER ROLE … PASSWORD '{{password}}'` ran, the text `{{password}}` would become the password.

Writing a role with such statements fails. So does each use, because stored and imported roles may have them. Renewals are
the exception, because published examples of roles have `{{password}}` there: the plugin's default renewal runs instead.
"""

from collections.abc import Sequence

from conclave.engines.database.plugins import load_plugin
from conclave.engines.database.records import CONNECTIONS, Connection, Role
from conclave.sdk import Context
from conclave.sdk.databases import Plugin, Purpose, Rejected, scanned
from conclave.sdk.databases.statements import without_value


async def plugin_of(ctx: Context, db_name: str) -> type[Plugin]:
    """Return the plugin of a connection. If that does not exist yet, the rules for all plugins apply."""
    connection = ctx.storage.recall(CONNECTIONS.path(db_name), Connection)
    return Plugin if connection is None else await load_plugin(connection.plugin)


async def check_statements(plugin: type[Plugin], purpose: Purpose, statements: Sequence[str]) -> None:
    """Raise `Rejected` if a placeholder has no value, without delaying other requests."""
    await scanned(statements, lambda: check(plugin, purpose, statements))


async def renewal_statements(ctx: Context, plugin: type[Plugin], statements: Sequence[str]) -> Sequence[str]:
    """Return the statements. If a placeholder has no value, warn and return none, so that the default renewal runs.

    Skipping only the faulty statement is unsafe: a `DROP` before a skipped `CREATE` would delete the account.
    """
    try:
        await check_statements(plugin, Purpose.RENEWAL, statements)
    except Rejected as error:
        ctx.advise(f"{error}, so the default renewal runs instead")
        return []
    return statements


def check_role(role: Role, plugin: type[Plugin] = Plugin) -> None:
    """Raise `Rejected` if a placeholder in any statements of a stored role has no value."""
    check(plugin, Purpose.CREATION, role.creation_statements)
    check(plugin, Purpose.REVOCATION, role.revocation_statements)
    check(plugin, Purpose.RENEWAL, role.renew_statements)


def check(plugin: type[Plugin], purpose: Purpose, statements: Sequence[str]) -> None:
    """Raise `Rejected` if a placeholder has no value."""
    if name := plugin.unfilled(purpose, statements):
        raise Rejected(f"{without_value(name)} in {purpose.name.lower()} statements")
