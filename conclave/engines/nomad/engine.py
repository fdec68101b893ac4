"""Nomad: ACL tokens that are deleted with their lease.

All leases of a mount have one lifetime, `config/lease`.

Nomad deletes a token by its *accessor*, an id that is only known from the response to the creation. The lease is stored
before that, so the accessor gets a record of its own below `accessor/`. If the response was lost, `tokens.py` finds the
accessor by the token's name.

Source: Vault's page "Nomad secrets engine (API)"; Nomad's "ACL Tokens HTTP API".
"""

from collections.abc import Iterator
from functools import partial
from typing import Annotated, Final, override

from msgspec import Meta, Struct, field, structs

from conclave.engines.nomad import tokens
from conclave.engines.nomad.tokens import NAME_BYTES_MAX, UNIQUE_CHARACTERS, Created, Token
from conclave.providers.acl_client import BOOTSTRAP_PATH, Access, AclClient, bootstrap, checked_access, storable_access
from conclave.sdk import (
    MULTILINE,
    NOT_SECRET,
    Collection,
    Context,
    Engine,
    HeldLease,
    InternalError,
    InvalidRequest,
    Lease,
    MountContext,
    Response,
    Step,
    common,
    confidential,
    exists_in,
    hints,
    kept_while,
    one_of,
    operation,
    or_not_found,
)
from conclave.sdk.connectors.default_tls import exposure, https_address, is_exposed_http
from conclave.sdk.connectors.deletions import ConnectionDeletion
from conclave.sdk.engine.levels import usable
from conclave.sdk.engine.previews import Subject
from conclave.sdk.engine.recoverable import Recoverable
from conclave.sdk.engine.reports import roles_in
from conclave.sdk.engine.restores import Compared, Loss
from conclave.sdk.engine.risks import Reviewed, Risk
from conclave.sdk.fields.restrictions import with_restrictions
from conclave.sdk.formats import NANOSECONDS, Seconds, clean_value, shown_address
from conclave.sdk.messages import REQUEST_SECONDS_MAX

HEADER: Final = "X-Nomad-Token"
DEFAULT_ADDRESS: Final = "http://127.0.0.1:4646"
# The name of the mount's only connection, by which its leases and its cached client refer to it.
TARGET: Final = "nomad"
POLICIES_MAX: Final = 1_000
REPLICATION_SECONDS: Final = 30
"""How long a global token may take to get from the region that has created it to the other regions."""
REPORTED_ROLES: Final = roles_in("role/")


class Config(Struct, frozen=True, array_like=True):
    """The stored settings; `address` is as it was written. New fields come last, with defaults."""

    address: str
    access: Access
    name_bytes_max: int = 0  # the field `max_token_name_length`; 0: Nomad's limit


class LeaseTimes(Struct, frozen=True, array_like=True):
    """The lifetime of all tokens; 0 for the mount's settings."""

    ttl_seconds: int = 0
    max_ttl_seconds: int = 0


class Role(Struct, frozen=True, array_like=True):
    """The rights of tokens."""

    type: str = "client"
    policies: list[str] | None = None
    is_global: bool = False


ROLES: Final = Collection("role/{name}", "role", Role)


@common("address", "token")
class WriteAccess(Struct):
    """The fields of `config/access`; those that are not sent stay as they are, except for the length of names."""

    address: Annotated[str | None, Meta(description=f"Address of a Nomad agent; {DEFAULT_ADDRESS} by default.")] = None
    token: Annotated[
        str | None,
        Meta(description="A management token. Without one, the engine bootstraps the ACLs of a new cluster."),
        confidential(),
        kept_while("address", "ca_cert"),
    ] = None
    max_token_name_length: Annotated[
        int,
        Meta(
            description=f"The longest name of a token, at least {UNIQUE_CHARACTERS}; 0 for {NAME_BYTES_MAX}. "
            "A write without this field resets it."
        ),
        NOT_SECRET,
    ] = 0
    ca_cert: Annotated[str | None, Meta(description="CA certificates for the agent, as PEM."), MULTILINE] = None
    client_cert: Annotated[str | None, Meta(description="A client certificate, as PEM."), MULTILINE] = None
    client_key: Annotated[
        str | None,
        Meta(description="The key of `client_cert`, as PEM."),
        confidential(set_if="client_cert"),
        MULTILINE,
        kept_while(),
    ] = None


class WriteLease(Struct):
    """The fields of `config/lease`."""

    ttl: Annotated[Seconds, Meta(description="Lifetime of a token; 0 for the mount's default.")] = 0
    max_ttl: Annotated[Seconds, Meta(description="How long renewals can keep a token; 0 for the mount's maximum.")] = 0


class WriteRole(Struct):
    """The fields of a role; those that are not sent stay as they are, except for the type."""

    policies: Annotated[
        list[str] | None,
        Meta(description="Required for the type `client`. Names of Nomad's policies that the tokens get."),
    ] = None
    type: Annotated[
        str,
        Meta(description="`client`, or `management` for tokens with all rights. A write without this field resets it."),
        one_of("client", "management"),
    ] = "client"
    is_global: Annotated[bool | None, Meta(description="Whether the tokens are valid in all regions.")] = field(
        default=None, name="global"
    )


def _risks_of_access(ctx: Context, path: str) -> Iterator[Risk]:
    # For `conclave report`: plain HTTP to another host, with the fields of the write that switches to HTTPS. That write
    # repeats `max_token_name_length`, because an omission would reset it.
    config = ctx.storage.get(path, Config)
    if config and is_exposed_http(config.access.url):
        address = https_address(config.access.url)
        yield exposure({"address": address, "max_token_name_length": str(config.name_bytes_max)})


class Nomad(Engine):
    """ACL tokens of Nomad."""

    type = "nomad"
    # `access grant` offers the level `use` on a role, which permits reading its credentials.
    grantable = (usable("role/{name}", {"creds/{name}": "read"}),)
    # If a request for a token waits for an approval, it runs only if its role is unchanged.
    subjects = (Subject("creds/{name}", role="role/"),)
    # A role can be read in a loaded snapshot, and copied back from there.
    recoverable = (Recoverable("role/{name}"),)
    reported = (REPORTED_ROLES,)
    reviewed = (Reviewed("config/access", _risks_of_access),)
    # A restore reports it if it sets the management token back.
    compared = (Compared(Loss.ROOT_CREDENTIALS, "config/access", Config, lambda config: [config.access.token]),)
    importer = "conclave.engines.nomad.importing:NomadImporter"
    calls_outside = True

    # A write to a role or to `config/access` needs the capability `create` if the record is missing, otherwise `update`.
    exists = exists_in(ROLES, setting="config/access")

    @operation("config/access", update=WriteAccess)
    @hints(title="Connection")
    async def configure(self, ctx: MountContext, body: WriteAccess) -> Step:
        """Set or change the connection to Nomad."""
        if 0 < body.max_token_name_length < UNIQUE_CHARACTERS:
            raise InvalidRequest(f"max_token_name_length must be 0, or at least {UNIQUE_CHARACTERS} for unique names")
        access = changed_config(ctx.storage.get("config/access", Config), body).access
        sent = body
        if not clean_value(access.token):  # `bootstrap` keeps the new token at `BOOTSTRAP_PATH` until `keep` stores it.
            sent = structs.replace(body, token=await bootstrap(ctx, HEADER, checked_access(access)))

        def keep(step: MountContext) -> Response:
            # The fields are applied again, because another write may have run during the bootstrap.
            stored = step.storage.get("config/access", Config)
            config = changed_config(stored, sent)
            storable = storable_access(step, config.access, stored.access if stored else None)
            step.storage.put("config/access", structs.replace(config, access=storable))
            step.storage.delete(BOOTSTRAP_PATH)
            return Response()

        return keep

    @operation("config/access", read=True)
    @hints(title="Connection")
    def read_access(self, ctx: Context) -> Response:
        """Return how Nomad is reached, without the token and the key."""
        config = or_not_found(ctx.storage.get("config/access", Config))
        return Response(
            {
                "address": shown_address(config.address),
                "ca_cert": config.access.ca_cert,
                "client_cert": config.access.client_cert,
                "max_token_name_length": config.name_bytes_max,
            }
        )

    @operation("config/access", delete=ConnectionDeletion)
    async def delete_access(self, ctx: MountContext, body: ConnectionDeletion) -> Response:
        """Revoke all tokens, and then delete the connection. If a revocation fails, the connection stays."""
        if ctx.storage.exists("config/access"):
            async with body.revoking(ctx, TARGET):
                await ctx.atomically(lambda step: step.storage.delete("config/access"))
        return Response()

    @operation("config/lease", update=WriteLease)
    def write_lease(self, ctx: Context, body: WriteLease) -> Response:
        """Set the lifetimes of tokens. An omitted one stays if it is shorter than the mount's."""
        if stored := ctx.storage.get("config/lease", LeaseTimes):
            lifetimes = {"ttl": stored.ttl_seconds, "max_ttl": stored.max_ttl_seconds}
            # `with_restrictions` fills in the stored values that the write omits, except for those in `lifted`. Terraform
            # resets both lifetimes with a write that has no fields, so such a write lifts both.
            lifted = [] if ctx.request.parameters() else list(lifetimes)
            body = with_restrictions(ctx, body, lifetimes, lifted_if_omitted=lifted)
        ctx.storage.put("config/lease", LeaseTimes(body.ttl, body.max_ttl))
        return Response()

    @operation("config/lease", read=True)
    def read_lease(self, ctx: Context) -> Response:
        """Return the lifetime of tokens."""
        times = or_not_found(ctx.storage.get("config/lease", LeaseTimes))
        return Response({"max_ttl": times.max_ttl_seconds, "ttl": times.ttl_seconds})

    @operation("config/lease", delete=True)
    def delete_lease(self, ctx: Context) -> Response:
        """Reset both lifetimes to those of the mount."""
        ctx.storage.delete("config/lease")
        return Response()

    @operation("role/{name}", update=WriteRole)
    def write_role(self, ctx: Context, name: str, body: WriteRole) -> Response:
        """Create or change a role."""
        ctx.storage.put(ROLES.path(name), _changed_role(ROLES.get(ctx, name) or Role(), body))
        return Response()

    read_role = ROLES.reader(
        "Return a role.", lambda role: {"global": role.is_global, "policies": role.policies, "type": role.type}
    )
    delete_role = ROLES.deleter("Delete a role. Its tokens stay until their leases expire or are revoked.")
    list_roles = ROLES.lister("List the roles.", title="Roles")

    @operation("creds/{name}", read=True, writes=True)
    @hints(title="Generate a token")
    async def credentials(self, ctx: MountContext, name: str) -> Step:
        """Create a token for a role; it is deleted when its lease expires or is revoked."""
        role = ROLES.get(ctx, name)
        if role is None:
            raise InvalidRequest(f'role "{name}" not found')
        ctx.note_use(REPORTED_ROLES, name)
        token = Token(_token_name(ctx, name), role.is_global)
        times = ctx.storage.get("config/lease", LeaseTimes) or LeaseTimes()
        lease = await ctx.begin_lease(
            token, ttl_seconds=times.ttl_seconds, max_ttl_seconds=times.max_ttl_seconds, target=TARGET
        )
        client = _client(ctx)
        fields = {"Name": token.name, "Type": role.type, "Policies": role.policies, "Global": role.is_global}
        reply = await client.call("PUT", "token", fields)
        if not reply.is_success:
            raise InternalError(f"1 error occurred:\n\t* {client.complaint(reply)}\n\n")
        created = reply.read(Created)

        def keep(step: MountContext) -> Response:
            step.storage.put(_accessor_path(lease.lease_id), created.AccessorID.encode())
            return Response({"accessor_id": created.AccessorID, "secret_id": created.SecretID}, lease=lease)

        return keep

    @override
    async def end_lease(self, ctx: MountContext, lease: HeldLease) -> Step:
        token = lease.read(Token)
        client = _client(ctx)
        path = _accessor_path(lease.id)
        known_accessor = token.accessor or (ctx.storage.get(path) or b"").decode()
        accessors = [known_accessor] if known_accessor else await tokens.accessors_named(client, token.name)
        deleted = [await tokens.delete(client, accessor) for accessor in accessors]
        # A token that Nomad does not know usually counts as revoked. But a new global token may still be on its way to this
        # region. The revocation then fails, so that it is retried.
        wait_seconds = REPLICATION_SECONDS
        if not known_accessor:
            # The request has failed. Its lease dates from its start, but Nomad may have created the token only at its end.
            wait_seconds += REQUEST_SECONDS_MAX
        may_still_arrive = token.is_global and ctx.now_ns < lease.issued_ns + wait_seconds * NANOSECONDS
        if may_still_arrive and not any(deleted):
            raise InvalidRequest("Nomad does not know this global token, which may not have reached its region yet")

        def forget(step: MountContext) -> Response:
            step.storage.delete(path)
            return Response()

        return forget

    @override
    async def extend_lease(self, ctx: MountContext, lease: HeldLease) -> Lease:
        """Renew the lease; the token has no expiry time of its own."""
        times = ctx.storage.get("config/lease", LeaseTimes) or LeaseTimes()
        return ctx.renewed(lease, ttl_seconds=times.ttl_seconds, max_ttl_seconds=times.max_ttl_seconds)


def changed_config(before: Config | None, sent: WriteAccess) -> Config:
    """Return the settings with the sent fields."""
    before = before or Config(address="", access=Access(url=""))
    address = before.address if sent.address is None else clean_value(sent.address)
    given = {
        "token": sent.token,
        "ca_cert": sent.ca_cert,
        "client_cert": sent.client_cert,
        "client_key": sent.client_key,
    }
    changes = {name: value for name, value in given.items() if value is not None}
    access = structs.replace(before.access, url=address or DEFAULT_ADDRESS, **changes)
    return Config(address, access, sent.max_token_name_length)


def _changed_role(before: Role, sent: WriteRole) -> Role:
    policies = before.policies if sent.policies is None else sent.policies
    if sent.type not in {"client", "management"}:
        raise InvalidRequest('type must be "client" or "management"')
    if sent.type == "client" and not policies:
        raise InvalidRequest("policies cannot be empty when using client tokens")
    if sent.type == "management" and policies:
        raise InvalidRequest("policies should be empty when using management tokens")
    if len(policies or ()) > POLICIES_MAX:
        raise InvalidRequest(f"a role has at most {POLICIES_MAX} policies")
    return Role(sent.type, policies, before.is_global if sent.is_global is None else sent.is_global)


def _config(ctx: Context) -> Config:
    config = ctx.storage.get("config/access", Config)
    if config is None:
        raise InvalidRequest("the connection is not configured: write config/access")
    return config


def _client(ctx: MountContext) -> AclClient:
    return ctx.resource(TARGET, _config(ctx).access, partial(AclClient, HEADER))


def _token_name(ctx: Context, role: str) -> str:
    configured = _config(ctx).name_bytes_max
    # A write rejects a limit below `UNIQUE_CHARACTERS`, but an import does not.
    bytes_max = max(configured, UNIQUE_CHARACTERS) if 0 < configured < NAME_BYTES_MAX else NAME_BYTES_MAX
    return tokens.token_name(role, ctx.token.display_name if ctx.token else "", ctx.wall_ns, ctx.random, bytes_max)


def _accessor_path(lease_id: str) -> str:
    _, _, random_part = lease_id.rpartition("/")
    return f"accessor/{random_part}"
