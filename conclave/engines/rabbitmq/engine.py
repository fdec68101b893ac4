"""RabbitMQ: accounts of a broker that are deleted with their lease.

The engine works with the broker's management API (HTTP). An account gets the role's tags, and rights in virtual hosts and on
topics. All leases of a mount have one lifetime, `config/lease`.

By default, the name of an account contains a UUID. But a custom `username_template` may give the same name twice, and the
broker silently replaces an existing user. So three rules apply to names from a custom template:

* The name must be free in the broker before its lease begins.
* An earlier lease with that name does not delete the account of a later one. `Owner` records the latest lease.
* The lease of a failed request is revoked, too, which is called its *rollback*. By then, somebody else may have created a
  user with that name. So a rollback deletes only a user with the request's own password, which `Draft` records.

Source: Vault's page "RabbitMQ secrets engine (API)"; the broker's own API reference.
"""

import base64
import hashlib
from collections.abc import Iterator
from typing import Annotated, Any, Final, override
from urllib.parse import quote

import msgspec
from msgspec import Meta, Struct

from conclave.sdk import (
    PASSWORD_POLICY_NAME,
    Collection,
    Context,
    Engine,
    HeldLease,
    InvalidRequest,
    Lease,
    MountContext,
    RequestError,
    Response,
    Step,
    Storage,
    Unavailable,
    common,
    confidential,
    hints,
    operation,
    or_not_found,
)
from conclave.sdk.connectors.default_tls import exposure, https_address, is_exposed_http
from conclave.sdk.connectors.http_client import HttpClient, HttpSettings, Reply, check_address, rejected
from conclave.sdk.connectors.locks import locked
from conclave.sdk.connectors.retries import is_throttled, with_default_retries
from conclave.sdk.connectors.usernames import account_text
from conclave.sdk.crypto import hash_text
from conclave.sdk.engine.levels import usable
from conclave.sdk.engine.previews import Subject
from conclave.sdk.engine.recoverable import Recoverable
from conclave.sdk.engine.reports import roles_in
from conclave.sdk.engine.restores import Compared, Loss
from conclave.sdk.engine.risks import Reviewed, Risk
from conclave.sdk.fields.password_policies import advise_if_missing
from conclave.sdk.fields.restrictions import with_restrictions
from conclave.sdk.fields.root_rotation import RootRotation, reject_schedule
from conclave.sdk.formats import NANOSECONDS, Seconds

NAME_TEMPLATE: Final = '{{ printf "%s-%s" (.DisplayName) (uuid) }}'
RIGHTS_MAX: Final = 1_000
"""The most virtual hosts, and topics of one of them, that a role can name."""
DRAFT_KEPT_SECONDS: Final = 30 * 86_400
"""How long the `Draft` of a failed request stays. Its rollback may have to wait for a broker that is down."""
_SALT_BYTES: Final = 4
REPORTED_ROLES: Final = roles_in("role/", area="roles/")


class Connection(Struct, frozen=True, array_like=True):
    """How the broker is reached, as it is stored. New fields come last, with defaults."""

    address: str
    username: str
    password: str
    password_policy: str = ""
    username_template: str = ""


class LeaseTimes(Struct, frozen=True, array_like=True):
    """The lifetime of all accounts; 0 for the mount's settings."""

    ttl_seconds: int = 0
    max_ttl_seconds: int = 0


class Rights(Struct, frozen=True):
    """Patterns of what an account may do in a virtual host."""

    configure: str = ""
    write: str = ""
    read: str = ""


class TopicRights(Struct, frozen=True):
    """Patterns of routing keys that an account may write to and read from."""

    write: str = ""
    read: str = ""


class Role(Struct, frozen=True, array_like=True):
    """The tags and permissions of accounts."""

    tags: str = ""
    vhosts: dict[str, Rights] = {}
    vhost_topics: dict[str, dict[str, TopicRights]] = {}


ROLES: Final = Collection("roles/{name}", "role", Role)


class Account(Struct, frozen=True, array_like=True):
    """The data of a lease. `draft_path` is empty unless the name comes from a custom template."""

    name: str
    draft_path: str = ""

    @property
    def owner_path(self) -> str:
        return f"owner/{hash_text(self.name, 'rabbitmq-user')}"


class Owner(Struct, frozen=True, array_like=True):
    """The last lease that has created an account with some name."""

    lease_id: str
    created_ns: int


class Draft(Struct, frozen=True, array_like=True):
    """The password of an account whose request has not succeeded yet. A rollback recognizes the user by this password."""

    password: str
    created_ns: int

    def __repr__(self) -> str:
        return "Draft()"


@common("connection_uri", "username", "password", "verify_connection")
class WriteConnection(RootRotation):
    """The fields of `config/connection`; each write replaces all of them."""

    connection_uri: Annotated[
        str, Meta(description="Required. Address of the management API, for example https://broker:15671.")
    ] = ""
    username: Annotated[str, Meta(description="Required. An administrator of the broker.")] = ""
    password: Annotated[str, Meta(description="Required. The administrator's password."), confidential()] = ""
    verify_connection: Annotated[
        bool, Meta(description="Whether to log in to the broker before the write succeeds.")
    ] = True
    password_policy: Annotated[
        str, Meta(description="The password policy for the accounts' passwords."), PASSWORD_POLICY_NAME
    ] = ""
    username_template: Annotated[
        str, Meta(description="A template for the accounts' names; a display name and a UUID by default.")
    ] = ""


class WriteLease(Struct):
    """The fields of `config/lease`."""

    ttl: Annotated[Seconds, Meta(description="Lifetime of an account; 0 for the mount's default.")] = 0
    max_ttl: Annotated[
        Seconds, Meta(description="How long renewals can keep an account; 0 for the mount's maximum.")
    ] = 0


class WriteRole(Struct):
    tags: Annotated[str, Meta(description="Tags of the accounts, separated by commas.")] = ""
    vhosts: Annotated[
        Any,
        Meta(
            description='Permissions by virtual host, such as `{"/": {"configure": "", "write": "jobs", "read": '
            '".*"}}`.'
        ),
    ] = ""
    vhost_topics: Annotated[
        Any,
        Meta(
            description='Topic permissions by virtual host and exchange, such as `{"/": {"logs": {"write": "", "read": '
            '".*"}}}`.'
        ),
    ] = ""


def _risks_of_connection(ctx: Context, path: str) -> Iterator[Risk]:
    """Yield the risk of a connection over plain HTTP, with the fields of a write that switches to HTTPS.

    That write replaces all fields, and no read shows the login. So the fields have placeholders for the operator to fill.
    """
    connection = ctx.storage.get(path, Connection)
    if connection is None or not is_exposed_http(connection.address):
        return
    fields = {"connection_uri": https_address(connection.address), "username": "USERNAME", "password": "PASSWORD"}
    kept = {"password_policy": connection.password_policy, "username_template": connection.username_template}
    yield exposure(fields | {name: value for name, value in kept.items() if value})


class RabbitMq(Engine):
    """Accounts of a RabbitMQ broker."""

    type = "rabbitmq"
    # `access grant` offers the level `use` for a role, which allows reading its `creds/`.
    grantable = (usable("roles/{name}", {"creds/{name}": "read"}),)
    # A role can be copied back from a loaded snapshot.
    recoverable = (Recoverable("roles/{name}"),)
    # Reports list the roles, and the risk of a connection over plain HTTP.
    reported = (REPORTED_ROLES,)
    reviewed = (Reviewed("config/connection", _risks_of_connection),)
    # A restore reports it if it sets the administrator's password back.
    compared = (Compared(Loss.ROOT_CREDENTIALS, "config/connection", Connection, lambda config: [config.password]),)
    # A request that has waited for an approval runs only if its subject has not changed meanwhile. That is the connection for
    # a write of the connection, and the role for credentials.
    subjects = (
        Subject("config/connection", lambda ctx: ctx.storage.get("config/connection")),
        Subject("creds/{name}", role="roles/"),
    )
    importer = "conclave.engines.rabbitmq.importing:RabbitMqImporter"
    calls_outside = True
    # The core calls `sweep` for the records in this directory.
    swept = "draft/"

    @operation("config/connection", update=WriteConnection)
    async def configure(self, ctx: MountContext, body: WriteConnection) -> Response:
        """Set or replace the connection to the broker."""
        reject_schedule(body)
        for name in ("connection_uri", "username", "password"):
            if not getattr(body, name):
                raise InvalidRequest(f"missing {name}")
        if body.username_template:
            check_template(ctx, body.username_template)
        advise_if_missing(ctx, body.password_policy)
        connection = Connection(
            check_address(body.connection_uri, "connection_uri"),
            body.username,
            body.password,
            body.password_policy,
            body.username_template,
        )
        if body.verify_connection:
            await _verify(connection)
        return await ctx.atomically(lambda step: _keep(step, connection))

    @operation("config/lease", read=True)
    def read_lease(self, ctx: Context) -> Response:
        """Return the lifetime of accounts."""
        times = or_not_found(ctx.storage.get("config/lease", LeaseTimes))
        return Response({"max_ttl": times.max_ttl_seconds, "ttl": times.ttl_seconds})

    @operation("config/lease", update=WriteLease)
    def write_lease(self, ctx: Context, body: WriteLease) -> Response:
        """Set the lifetimes of accounts. An omitted one stays if it is shorter than the mount's."""
        if stored := ctx.storage.get("config/lease", LeaseTimes):
            body = with_restrictions(ctx, body, {"ttl": stored.ttl_seconds, "max_ttl": stored.max_ttl_seconds})
        ctx.storage.put("config/lease", LeaseTimes(body.ttl, body.max_ttl))
        return Response()

    @operation("roles/{name}", update=WriteRole)
    def write_role(self, ctx: Context, name: str, body: WriteRole) -> Response:
        """Create or replace a role. It needs `tags` or `vhosts`; omitted `vhost_topics` stay for its virtual hosts."""
        vhosts = _json_field(body.vhosts, "vhosts", dict[str, Rights])
        topics = _json_field(body.vhost_topics, "vhost_topics", dict[str, dict[str, TopicRights]])
        # An exchange without topic rights allows every topic. So a write that omits `vhost_topics` keeps the stored rights,
        # in the virtual hosts that the role still has (`sdk/fields/restrictions.py`).
        if stored := ROLES.get(ctx, name):
            kept = {vhost: rights for vhost, rights in stored.vhost_topics.items() if vhost in vhosts}
            # hvac sends an empty string for an unset argument. Terraform and forms remove the topics with `{}`.
            written = WriteRole(vhost_topics=topics)
            topics = with_restrictions(ctx, written, {"vhost_topics": kept}, is_blank_omitted=True).vhost_topics
        if not body.tags and not vhosts:
            raise InvalidRequest("both tags and vhosts not specified")
        ctx.storage.put(ROLES.path(name), Role(body.tags, vhosts, topics))
        return Response()

    @operation("roles/{name}", read=True)
    def read_role(self, ctx: Context, name: str) -> Response:
        """Return a role."""
        role = or_not_found(ROLES.get(ctx, name))
        return Response(
            msgspec.to_builtins({"tags": role.tags, "vhost_topics": role.vhost_topics, "vhosts": role.vhosts})
        )

    delete_role = ROLES.deleter("Delete a role. Its accounts stay until their leases expire or are revoked.")
    list_roles = ROLES.lister("List the roles.")

    @operation("creds/{name}", read=True, writes=True)
    @hints(title="Generate credentials")
    async def credentials(self, ctx: MountContext, name: str) -> Step:
        """Create an account for a role; it is deleted when its lease expires or is revoked."""
        role = ROLES.get(ctx, name)
        if role is None:
            raise InvalidRequest(f"unknown role: {name}")
        # Reports show when a role was last used.
        ctx.note_use(REPORTED_ROLES, name)
        connection = _connection(ctx)
        times = ctx.storage.get("config/lease", LeaseTimes) or LeaseTimes()
        account = Account(_account_name(ctx, connection.username_template or NAME_TEMPLATE, name))
        password = ctx.password(connection.password_policy)
        async with locked(ctx, [account.name], "the user"):
            if connection.username_template:
                await _check_absent(_client(ctx, connection), account)
                account = Account(account.name, draft_path=f"draft/{ctx.random(16).hex()}")
                await ctx.atomically(lambda step: step.storage.put(account.draft_path, Draft(password, step.now_ns)))
            # The lease is committed before the user exists, so a failure or a crash cannot leave a forgotten account.
            lease = await ctx.begin_lease(
                account, ttl_seconds=times.ttl_seconds, max_ttl_seconds=times.max_ttl_seconds, target="broker"
            )
            await _create(_client(ctx, connection), account, password, role)

        def respond(step: MountContext) -> Response:
            # The lock is already released. But nothing is awaited before this step, so it stores the `Owner` before the next
            # request for this name continues.
            if connection.username_template:
                step.storage.put(account.owner_path, Owner(lease.lease_id, step.now_ns))
                step.storage.delete(account.draft_path)
            return Response({"username": account.name, "password": password}, lease=lease)

        return respond

    @override
    async def end_lease(self, ctx: MountContext, lease: HeldLease) -> Step:
        account = lease.read(Account)
        async with locked(ctx, [account.name], "the user"):
            owner = ctx.storage.get(account.owner_path, Owner)
            # If another lease has created this name since this lease began, the account is that lease's. An `Owner` from
            # before this lease does not count: a request that fails never replaces the record.
            is_replaced = owner is not None and owner.lease_id != lease.id and owner.created_ns >= lease.issued_ns
            if not is_replaced:
                # A successful request has deleted its draft, so only a rollback finds one.
                draft = ctx.storage.get(account.draft_path, Draft) if account.draft_path else None
                await _delete(_client(ctx, _connection(ctx)), account, draft)

        def release(step: MountContext) -> Response:
            current_owner = step.storage.get(account.owner_path, Owner)
            if current_owner is not None and current_owner.lease_id == lease.id:
                step.storage.delete(account.owner_path)
            return Response()

        return release

    @override
    def sweep(self, storage: Storage, path: str, now_ns: int) -> None:
        """Remove the old draft of a failed request. The rollback must leave the draft, because it runs more than once."""
        draft = storage.get(path, Draft)
        if draft is not None and draft.created_ns + DRAFT_KEPT_SECONDS * NANOSECONDS <= now_ns:
            storage.delete(path)

    @override
    async def extend_lease(self, ctx: MountContext, lease: HeldLease) -> Lease:
        """Renew the lease; the broker has no expiry time of its own."""
        times = ctx.storage.get("config/lease", LeaseTimes) or LeaseTimes()
        return ctx.renewed(lease, ttl_seconds=times.ttl_seconds, max_ttl_seconds=times.max_ttl_seconds)


def _keep(ctx: Context, connection: Connection) -> Response:
    ctx.storage.put("config/connection", connection)
    return Response()


def _connection(ctx: Context) -> Connection:
    connection = ctx.storage.get("config/connection", Connection)
    if connection is None:
        raise InvalidRequest("the connection is not configured: write config/connection")
    return connection


def _settings(connection: Connection) -> HttpSettings:
    return HttpSettings(connection.address, username=connection.username, password=connection.password)


def _client(ctx: MountContext, connection: Connection) -> HttpClient:
    return ctx.resource("broker", _settings(connection), HttpClient)


async def _verify(connection: Connection) -> None:
    client = HttpClient(_settings(connection))
    try:
        reply = await _call(client, "GET", "/api/users")
    except RequestError as error:
        raise InvalidRequest(f"failed to validate the connection: {error}") from None
    finally:
        await client.aclose()
    if not reply.is_success:
        raise InvalidRequest(f"failed to validate the connection: {reply.status} {reply.reason}")


async def _check_absent(client: HttpClient, account: Account) -> None:
    reply = await _call_for_user(client, "GET", account, "looking up the user failed")
    if reply.is_success and isinstance(reply.json(), dict):
        raise InvalidRequest(f"the broker already has the user {account.name!r}; username_template must give new names")


async def _delete(client: HttpClient, account: Account, draft: Draft | None) -> None:
    """Delete a user. With the draft of a failed request, leave a user that has another password."""
    if draft is not None:
        reply = await _call_for_user(client, "GET", account, "looking up the user failed")
        if not reply.is_success or _has_other_password(reply.json(), draft.password):
            return
    await _call_for_user(client, "DELETE", account, "deleting the user failed")


def _has_other_password(user: Any, password: str) -> bool:
    """Compare with the broker's salted hash; False if the broker shows none, or has an unknown algorithm."""
    try:
        stored = base64.b64decode(user["password_hash"])
        algorithm = str(user["hashing_algorithm"]).removeprefix("rabbit_password_hashing_")
        salt = stored[:_SALT_BYTES]
        digest = stored[_SALT_BYTES:]
        return digest != hashlib.new(algorithm, salt + password.encode()).digest()
    except KeyError, TypeError, ValueError:
        return False


async def _call(client: HttpClient, method: str, path: str, value: Any = None) -> Reply:
    reply = await with_default_retries(lambda: client.call(method, path, value), is_idempotent=True)
    if is_throttled(reply):
        raise Unavailable(f"the broker is busy: {reply.status} {reply.reason}")
    return reply


async def _call_for_user(client: HttpClient, method: str, account: Account, what: str) -> Reply:
    """Return a success, or a 404 that means that there is no such user. Otherwise raise, with `what` in the message."""
    reply = await _call(client, method, f"/api/users/{quote(account.name, safe='')}")
    if reply.status == 404:
        # A wrong address, or a proxy without this route, also responds with 404. So the list of users must be reachable.
        listing = await _call(client, "GET", "/api/users?page=1&page_size=1")
        if not listing.is_success:
            raise rejected(listing, what)
    elif not reply.is_success:
        raise rejected(reply, what)
    return reply


async def _create(client: HttpClient, account: Account, password: str, role: Role) -> None:
    user = quote(account.name, safe="")
    await _put(client, f"/api/users/{user}", {"password": password, "tags": role.tags}, "creating the user failed")
    for vhost, rights in role.vhosts.items():
        path = f"/api/permissions/{quote(vhost, safe='')}/{user}"
        await _put(client, path, rights, f"setting the rights in {vhost!r} failed")
    for vhost, topics in role.vhost_topics.items():
        for exchange, topic_rights in topics.items():
            path = f"/api/topic-permissions/{quote(vhost, safe='')}/{user}"
            value = {"exchange": exchange, "write": topic_rights.write, "read": topic_rights.read}
            await _put(client, path, value, f"setting the topic rights in {vhost!r} failed")


async def _put(client: HttpClient, path: str, value: Any, what: str) -> None:
    reply = await _call(client, "PUT", path, value)
    if not reply.is_success:
        password = value.get("password", "") if isinstance(value, dict) else ""
        error = rejected(reply, what)
        if password:  # The broker's message may quote the request.
            raise type(error)(str(error).replace(password, "[password]"))
        raise error


def _account_name(ctx: Context, template: str, role: str) -> str:
    fields = {"DisplayName": ctx.token.display_name if ctx.token else "", "RoleName": role}
    name = account_text(template, fields, ctx.wall_ns, ctx.random)
    if name in {"", ".", ".."}:  # in a path of the API, they would name something else
        raise InvalidRequest("the username template gives an empty name, or only dots")
    return name


def check_template(ctx: Context, template: str) -> None:
    try:
        _account_name(ctx, template, "role")
    except InvalidRequest as error:
        raise InvalidRequest(f"invalid username template: {error}") from None


def _json_field(value: Any, name: str, as_type: Any) -> Any:
    """Return a field that clients send as JSON text, or as the object itself."""
    try:
        if value is None or value == "":
            parsed = as_type()
        elif isinstance(value, str):
            parsed = msgspec.convert(msgspec.json.decode(value), as_type)
        else:
            parsed = msgspec.convert(value, as_type)
    except (TypeError, msgspec.ValidationError, msgspec.DecodeError, RecursionError) as error:
        raise InvalidRequest(f"failed to unmarshal {name}: {error}") from None
    has_too_many_topics = any(isinstance(each, dict) and len(each) > RIGHTS_MAX for each in parsed.values())
    if len(parsed) > RIGHTS_MAX or has_too_many_topics:
        raise InvalidRequest(f"{name} has more than {RIGHTS_MAX} entries")
    return parsed
