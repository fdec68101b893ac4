"""The creation and deletion of leased accounts. A lease never deletes an account that is not its own.

A name with enough random characters is *unique*, and belongs to its lease. But a username template may give the same name
twice, or the name of an account that somebody else has created. For such a name:

* Its creations and deletions run one at a time.
* The lease records whether the account may have existed before. If so, a *rollback* leaves the account; that is the
  revocation of a lease whose request has failed.
* The *holders* are the leases whose requests have got the account. While there are any, only a holder deletes it.

A `Plugin` is the driver for one type of database.
"""

from collections.abc import Sequence
from typing import Final

import msgspec
from msgspec import structs

from conclave.engines.database.calls import call, connection_of, stored_connection
from conclave.engines.database.plugins import load_plugin, plugin_class
from conclave.engines.database.records import ROLES, Account, Connection, Holders, PreexistingAccount, Role
from conclave.engines.database.unfilled import check_statements
from conclave.sdk import Context, HeldLease, InternalError, InvalidRequest, Lease, MountContext, Response
from conclave.sdk.connectors.locks import locked
from conclave.sdk.connectors.usernames import account_text
from conclave.sdk.crypto import hash_text
from conclave.sdk.databases import NameTaken, Plugin, Purpose, is_about_accounts, scanned
from conclave.sdk.databases.statements import expanded, has_statements, plain_name, takes_any_name
from conclave.sdk.formats import NANOSECONDS

RANDOM_CHARACTERS_MIN: Final = 7
"""Two names of a template must differ in this many places to count as unique: 41 bits."""
PREEXISTING_SECONDS: Final = 30 * 86_400
"""How long a `PreexistingAccount` record stays. It is needed for seconds, unless the cluster stops just then."""
NO_STATEMENTS: Final = """creation_statements must name the rights of the accounts, as in '["~cache:*", "+@read"]'"""


async def issue(ctx: MountContext, name: str, role: Role) -> Response:
    """Create an account for a role, and return it with its lease."""
    connection = connection_of(ctx, role.db_name, name)
    if role.credential_type != "password":
        raise InvalidRequest(f'unsupported credential_type: "{role.credential_type}"')
    plugin = await load_plugin(connection.plugin)
    statements = creation_of(role, plugin)
    if not statements:
        if plugin.unsafe_creation:
            raise InvalidRequest(NO_STATEMENTS)
        raise InternalError("empty creation statements")
    await check_statements(plugin, Purpose.CREATION, statements)
    display_name = await _display_name(ctx, connection, role)
    username = account_name(ctx, connection, name, display_name)
    is_unique = plugin.has_random_names and not connection.details.get("username_template")
    if not is_unique:
        # To see whether the template is random enough, generate a second name, and count the differing characters.
        other = account_name(ctx, connection, name, display_name)
        differing_count = sum(one != two for one, two in zip(username, other, strict=False))
        is_unique = differing_count >= RANDOM_CHARACTERS_MIN
    hosts = await scanned(statements, lambda: plugin.hosts_of(statements))  # in a thread, if the statements are long
    account = Account(
        db_name=role.db_name,
        name=username,
        role=name,
        revocation_statements=role.revocation_statements,
        hosts=hosts,
        is_unique=is_unique,
    )
    password = ctx.password(role.credential_config.get("password_policy") or connection.password_policy)
    create = _create if is_unique else _create_named
    lease = await create(ctx, role, account, password, statements)
    return Response({"password": password, "username": username}, lease=lease)


def creation_of(role: Role, plugin: type[Plugin]) -> list[str]:
    """Return the statements that create a role's accounts; none if it cannot have any."""
    if has_statements(role.creation_statements):
        return role.creation_statements
    # `unsafe_creation` is Vault's default, which gives too many rights. Only an older or imported role that relies on it
    # keeps it. Every other role has `needs_statements`.
    if plugin.unsafe_creation and not role.needs_statements:
        return plugin.unsafe_creation
    return plugin.default_creation


async def _create(ctx: MountContext, role: Role, account: Account, password: str, statements: Sequence[str]) -> Lease:
    lease = await ctx.begin_lease(
        account, ttl_seconds=role.default_ttl, max_ttl_seconds=role.max_ttl, target=role.db_name
    )
    expires_ns = ctx.to_wall(lease.expires_ns)
    try:
        await call(ctx, role.db_name, "create", lambda db: db.create(account.name, password, expires_ns, statements))
    except NameTaken:
        # The lease exists already, and will be rolled back. This marker keeps `revoke` from deleting the other account.
        marker = PreexistingAccount(ctx.now_ns + PREEXISTING_SECONDS * NANOSECONDS)
        await ctx.atomically(lambda step: step.storage.put(f"spared/{_key(lease.lease_id)}", marker))
        raise
    return lease


async def _create_named(
    ctx: MountContext, role: Role, account: Account, password: str, statements: Sequence[str]
) -> Lease:
    """Create an account whose name may be taken.

    If the account exists, the request fails, unless the role has its own revocation statements in SQL. Such a role may lend
    out an existing account; the default revocation would drop it.
    """
    async with locked(ctx, [_holders_path(account)], "the account"):
        exists = await call(ctx, role.db_name, "exists", lambda db: db.exists(account.name, account.hosts))
        is_sql = plugin_class(stored_connection(ctx, role.db_name).plugin).syntax is not None
        if exists and not (is_sql and has_statements(role.revocation_statements)):
            raise NameTaken(f'the account "{account.name}" already exists')
        # `exists` is None if the plugin cannot tell. It also says nothing if the statements manage the rows of an
        # application's table, and not the database's own accounts.
        is_new = exists is False and (not is_sql or is_about_accounts(expanded(statements)))
        if is_new:  # Any holders are outdated: somebody has dropped the account of those earlier leases.
            await _store_holders(ctx, account, [])
        lease = await _create(ctx, role, structs.replace(account, may_preexist=not is_new), password, statements)
        await _store_holders(ctx, account, [*_holders(ctx, account), _key(lease.lease_id)])
        return lease


async def revoke(ctx: MountContext, lease: HeldLease) -> None:
    """Delete the account of a lease, unless it is somebody else's."""
    account = lease.read(Account)
    key = _key(lease.id)
    if ctx.storage.exists(f"spared/{key}"):  # `_create` has found the name taken.
        return
    if account.is_unique:
        await _delete(ctx, account)
        return
    async with locked(ctx, [_holders_path(account)], "the account"):
        holders = _holders(ctx, account)
        # A holder always runs the revocation, even if other holders remain. A lease that is no holder, as after a failed
        # request, does so only if the account cannot be anybody else's.
        may_belong_to_others = bool(holders) or account.may_preexist
        if key in holders or not may_belong_to_others:
            await _delete(ctx, account)
            await _store_holders(ctx, account, [each for each in holders if each != key])


async def _delete(ctx: MountContext, account: Account) -> None:
    role = ROLES.get(ctx, account.role)
    if role is None or role.db_name != account.db_name:  # statements for another database do not count
        role = Role(account.db_name, revocation_statements=account.revocation_statements)
    plugin = await load_plugin(stored_connection(ctx, account.db_name).plugin)
    creation = role.creation_statements
    revocation = role.revocation_statements
    # The role may have lost its revocation statements since. The plugin's default would drop an account that may have
    # existed before, so the statements that the lease has stored apply.
    if account.may_preexist and not has_statements(revocation):
        revocation = account.revocation_statements
    # A plugin with standard placeholders needs no check here: it rejects a placeholder without a value itself, and then
    # locks the account out.
    if not plugin.has_standard_placeholders:
        await check_statements(plugin, Purpose.REVOCATION, revocation)
    # The leases of older programs have no hosts.
    hosts = account.hosts or await scanned(creation, lambda: plugin.hosts_of(creation))
    await call(ctx, account.db_name, "delete", lambda db: db.delete(account.name, revocation, hosts))


def _key(lease_id: str) -> str:
    """Return the part of a lease's id that stays when its mount is moved."""
    return lease_id.rpartition("/")[2]


def _holders_path(account: Account) -> str:
    identity = msgspec.json.encode([account.db_name, account.name, account.hosts]).decode()
    return f"holders/{hash_text(identity, 'database account')}"


def _holders(ctx: Context, account: Account) -> list[str]:
    return (ctx.storage.get(_holders_path(account), Holders) or Holders([])).leases


async def _store_holders(ctx: MountContext, account: Account, leases: list[str]) -> None:
    path = _holders_path(account)
    await ctx.atomically(lambda step: step.storage.put(path, Holders(leases)) if leases else step.storage.delete(path))


async def _display_name(ctx: Context, connection: Connection, role: Role) -> str:
    """Return the client's name, without the characters that the role's statements might not keep as text."""
    name = ctx.token.display_name if ctx.token else ""
    syntax = plugin_class(connection.plugin).syntax
    if syntax is None:  # The statements are not SQL.
        return "-".join(name.split())
    if name == plain_name(name):
        return name
    statements = [*role.creation_statements, *role.renew_statements, *role.revocation_statements]
    is_pattern = "%" in name  # In MySQL's grants, "%" in the name of a database is a wildcard.
    if is_pattern or not name.isprintable():
        return plain_name(name)
    is_kept = await scanned(statements, lambda: takes_any_name(statements, syntax))
    return name if is_kept else plain_name(name)


def account_name(ctx: Context, connection: Connection, role: str, display_name: str) -> str:
    """Return a new name from the connection's template."""
    plugin = plugin_class(connection.plugin)
    template = connection.details.get("username_template") or plugin.name_template
    try:
        name = account_text(template, {"DisplayName": display_name, "RoleName": role}, ctx.wall_ns, ctx.random)
    except InvalidRequest as error:
        raise InvalidRequest(f"invalid username template: {error}") from None
    if not name:
        raise InvalidRequest("invalid username template: it gives an empty name")
    # Cut the name where the database would; 0 means no limit. A character that the cut splits is dropped.
    return name.encode()[: plugin.name_bytes_max or None].decode(errors="ignore")
