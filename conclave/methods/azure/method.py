"""The operations of the azure auth method.

A client logs in with an access token of Entra ID, Azure's identity provider. Its signature proves a principal and its groups.
A role can also bind the client's machine, for example to a resource group. The mount then checks what the client says about
that machine with Resource Manager, Azure's API for resources (`machines.py`).

For those calls, the mount has an `Account` of its own. `ROOT_SECRET` rotates that account's client secret, and keeps a write
of the configuration from undoing a rotation (`sdk/root_credentials/credential.py`).
"""

from typing import Annotated, Final, override

from msgspec import Meta, Struct

from conclave.methods.azure import machines
from conclave.methods.azure.claims import Identity, TokenLogin, checked_login, identity_in
from conclave.methods.azure.roles import NO_PRINCIPALS, Role, WriteRole, changed, described
from conclave.providers.azure.account import (
    ACCOUNT_PATH,
    COMPARED_ACCOUNT,
    Account,
    AccountFields,
    account_of,
    described_account,
    node_variable,
    write_account,
)
from conclave.providers.azure.rotation import CHECKED_SCHEDULE, ROOT_SECRET, run_root_task
from conclave.providers.azure.session import Retries, Session
from conclave.sdk import (
    Context,
    InvalidRequest,
    IssuedToken,
    Later,
    Login,
    MountContext,
    NotFound,
    PermissionDenied,
    Response,
    Storage,
    TokenParameters,
    Unavailable,
    common,
    exists_in,
    hints,
    keeps_omitted,
    operation,
)
from conclave.sdk.auth.checks import check_current, check_origin, check_unchanged, overwritten
from conclave.sdk.auth.identity_provider import KEY_SET, Provider, ProviderSettings
from conclave.sdk.auth.named_roles import ROLES, RoleMethod, role_at_renewal, role_path
from conclave.sdk.auth.provider_health import health_of
from conclave.sdk.fields.bodies import decode_fields
from conclave.sdk.fields.marks import sent_as
from conclave.sdk.formats import NANOSECONDS, SignedSeconds, clean_value
from conclave.sdk.jwt import BadToken, Leeways, check_audience, check_times, read_token

RETRIES_MAX: Final = 20
RESOURCE_MANAGER: Final = "Resource Manager"
"""The name of that API in reports of a provider's health."""


class Config(Struct, frozen=True, array_like=True):
    """The stored configuration besides the account. New fields come last, with defaults."""

    resource: str = ""
    max_retries: int = 3
    retry_delay: int = 4
    max_retry_delay: int = 60

    @property
    def retries(self) -> Retries:
        """The retries of calls. As in Microsoft's libraries, 0 means the default, and a negative number none."""
        usual = Config()
        return Retries(
            min(max(0, self.max_retries or usual.max_retries), RETRIES_MAX),
            max(0, self.retry_delay or usual.retry_delay),
            max(0, self.max_retry_delay or usual.max_retry_delay),
        )


@common("tenant_id", "resource", "client_id", "client_secret")
@keeps_omitted
class WriteConfig(AccountFields):
    """The fields of `config`. Fields that are left out keep their values."""

    resource: Annotated[
        str | None, Meta(description="The audience of tokens; required without the node's `AZURE_AD_RESOURCE`.")
    ] = None
    max_retries: Annotated[
        int | None, Meta(description="Retries of a failed call to Resource Manager; `3` by default, -1: none.")
    ] = None
    retry_delay: Annotated[
        SignedSeconds | None,
        Meta(description="The first pause between retries, which doubles; 4s by default. Reads return nanoseconds."),
        sent_as("duration"),
    ] = None
    max_retry_delay: Annotated[
        SignedSeconds | None,
        Meta(description="The longest pause between retries; 60s by default. Reads return nanoseconds."),
        sent_as("duration"),
    ] = None


class Azure(RoleMethod):
    """Login with managed identities and service principals of Azure."""

    type = "azure"
    names_ignore_case = True  # Principals and groups are named by their object ids, which are GUIDs.
    # A renewal does not call Azure, so a worker or a standby may execute it.
    preparable = frozenset({"renewal"})
    importer = "conclave.methods.azure.importing:AzureImporter"
    # Its coroutines end at the request's deadline. The main process imports their `libraries` when it loads the mount.
    calls_outside = True
    libraries = ("conclave.sdk.connectors.http_pool", "jwt")
    # A restore keeps a rotated client secret of the same account, and reports a secret that it sets back.
    compared = (COMPARED_ACCOUNT,)
    # `sys/reports` covers the roles, and reports a schedule that lets the client secret expire.
    reported = (*RoleMethod.reported, CHECKED_SCHEDULE)
    # The stored form of a role, and its fields in responses, for `RoleMethod`.
    role_type = Role
    role_fields = staticmethod(described)

    # -- configuration and roles --

    @operation("config", update=WriteConfig)
    def write_config(self, ctx: MountContext, body: WriteConfig) -> Response | Later:
        """Change the tenant, the audience of tokens, and the account that looks up machines in Azure."""
        return ROOT_SECRET.write(ctx, body, self._store_config)

    def _store_config(self, ctx: MountContext, body: WriteConfig) -> Response:
        account = write_account(ctx, body)
        ROOT_SECRET.save(ctx, body, is_disabled=account.disable_automated_rotation)
        config = overwritten(ctx.storage.get("config", Config) or Config(), body)
        if config.max_retries > RETRIES_MAX:
            raise InvalidRequest(f"max_retries is at most {RETRIES_MAX}")
        _audience(ctx, config)  # This raises if there is none.
        ctx.storage.put("config", config)
        # Failures that were recorded with the former configuration no longer count.
        health_of(ctx, self.type).forget(KEY_SET, RESOURCE_MANAGER)
        return Response()

    @operation("config", read=True)
    def read_config(self, ctx: Context) -> Response:
        """Return the configuration, without the client secret."""
        config = ctx.storage.get("config", Config)
        account = ctx.storage.get(ACCOUNT_PATH, Account)
        if config is None or account is None:
            raise NotFound
        shown = {
            "max_retries": config.max_retries,
            "max_retry_delay": config.max_retry_delay * NANOSECONDS,  # Vault's unit, which Terraform expects
            "resource": config.resource,
            "retry_delay": config.retry_delay * NANOSECONDS,
        }
        return Response(described_account(account) | ROOT_SECRET.described(ctx) | shown)

    @operation("config", delete=True)
    def delete_config(self, ctx: MountContext) -> Response:
        """Delete the configuration."""
        ctx.storage.delete("config")
        ctx.storage.delete(ACCOUNT_PATH)
        ROOT_SECRET.forget(ctx)
        return Response()

    @operation("rotate-root", update=True)
    @hints(
        title="Rotate the client secret", destroys="The current password is removed, and nobody can read the new one."
    )
    async def rotate(self, ctx: MountContext) -> Response:
        """Replace the client secret with one that only Conclave knows; that takes about a minute."""
        return await ROOT_SECRET.rotate_root(ctx)

    @override
    async def run_task(self, ctx: MountContext, task: str) -> None:
        await run_root_task(ctx, task)

    @operation("role/{name}", update=WriteRole)
    def write_role(self, ctx: Context, name: str, body: WriteRole) -> Response:
        """Create or change a role. Logins need `bound_service_principal_ids` or `bound_group_ids`; not `*` in both."""
        role = changed(ctx.storage.get(role_path(name), Role) or Role(), body)
        if not role.names_principals:
            ctx.advise(f"nobody can log in with this role: {NO_PRINCIPALS}")
        ctx.storage.put(role_path(name), role)
        return Response()

    # This tells policies whether a write of a role or of `config` is a create or an update.
    exists = exists_in(ROLES, setting="config")

    # -- logins --

    @operation("login", update=TokenLogin, authenticated=False)
    async def login(self, ctx: MountContext, body: TokenLogin) -> Response:
        """Log in with an access token of Entra ID."""
        sent = checked_login(body)
        role = ctx.storage.recall(role_path(sent.role), Role) if "/" not in sent.role else None
        if role is None:
            raise InvalidRequest(f'invalid role name "{sent.role[:200]}"')
        check_origin(ctx, role.parameters)
        # The settings from before the first wait, for `confirm`.
        stored = _stored(ctx.storage)
        config = ctx.storage.recall("config", Config) or Config()
        azure = Session(ctx, account_of(ctx), config.retries)
        identity = await _identity(ctx, azure.account, _audience(ctx, config), sent.jwt)
        role.check_identity(identity)
        if role.binds_machine:
            role.check_names(sent)
            with health_of(ctx, self.type).watching(RESOURCE_MANAGER):
                machine = await machines.proved(azure, sent, identity)
            role.check_location(machine.location)
            proved_names = machine.names
        else:
            proved_names = machines.names_in_token(sent, identity)
        # `sent.names` has the fields in which the client describes its machine, such as `vm_name`.
        if unproved := sorted(sent.names.keys() - proved_names.keys()):
            ctx.warn(f"the token does not prove {', '.join(unproved)}; the metadata leaves that out")

        def confirm(storage: Storage) -> None:
            # The core calls this before it issues the token. The settings may have changed while the login waited for Azure.
            check_current(stored, _stored(storage))
            check_unchanged(storage, role_path(sent.role), role)

        metadata = {"resource_group_name": "", "subscription_id": ""} | proved_names
        if identity.appid:
            metadata["app_id"] = identity.appid
        login = Login(
            alias_name=identity.oid,
            display_name=identity.oid,
            parameters=role.parameters,
            metadata=metadata | {"role": sent.role},
            alias_metadata=metadata,
            groups=[group for group in identity.groups if group],
            confirm=confirm,
            role=sent.role,
        )
        return Response(login=login)

    @override
    def login_role(self, ctx: Context, path: str) -> str:
        if path != "login":
            return ""
        fields, _ = decode_fields(TokenLogin, ctx.request)
        return fields.role

    @override
    def renewal(self, ctx: Context, token: IssuedToken) -> TokenParameters:
        """Return the role's current token parameters. As in Vault, Azure is not asked again."""
        return role_at_renewal(ctx, token, Role).parameters


def _stored(storage: Storage) -> tuple[Config | None, Account | None]:
    return storage.recall("config", Config), storage.recall(ACCOUNT_PATH, Account)


def _audience(ctx: Context, config: Config) -> str:
    audience = clean_value(config.resource) or node_variable(ctx, "AZURE_AD_RESOURCE")
    if not audience:
        raise InvalidRequest("resource is required: write it to the mount's config")
    return audience


async def _identity(ctx: MountContext, account: Account, audience: str, text: str) -> Identity:
    """Return the identity in a token of the tenant.

    Raises:
        PermissionDenied: the token is invalid.
        Unavailable: the tenant's keys cannot be fetched.
    """
    address = f"{account.cloud.authority}/{account.tenant_id}"
    # The keys and the issuer come from the discovery document at this address. Entra ID's issuer may differ from it.
    settings = ProviderSettings(address, is_discovered=True, has_other_issuer=True)
    provider = ctx.resource("keys", settings, lambda settings: Provider(settings, health_of(ctx, Azure.type)))
    try:
        claims = await provider.verified(read_token(text), ["RS256"])
        check_audience(claims, [audience])
        check_times(claims, Leeways(), ctx.wall_ns / NANOSECONDS)
        identity = identity_in(claims)
    except BadToken as error:
        raise PermissionDenied(str(error)) from None
    except Unavailable:  # Its message has the tenant's address, and the client has proved nothing yet.
        raise Unavailable("Entra ID gave no valid response; the server's log has the reason") from None
    if identity.iss != provider.issuer:  # All tenants share the same keys, so only the issuer proves the tenant.
        raise PermissionDenied(f'invalid issuer (iss) claim: "{provider.issuer}" is expected')
    return identity
