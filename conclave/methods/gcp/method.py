"""The operations of the gcp auth method, with which service accounts and instances of Google Cloud log in.

A role of the type `iam` takes a JWT that a service account has signed. One of the type `gce` takes the identity token of a
Compute Engine instance. `tokens.py` verifies the token, and returns a `Proof`: the account and the instance that it names.
`bounds.py` then asks Google whether these fit the role's *bounds*, its fields `bound_…`. The issued token keeps the proof as
its `evidence`, so that a renewal can check the bounds again.

A *stranger* is anybody else with a project in Google Cloud. Google signs the tokens of their instances, too.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Annotated, Final, override

import msgspec
from msgspec import Meta, Struct

from conclave.methods.gcp import roles, settings
from conclave.methods.gcp.bounds import admitted_account, ancestors
from conclave.methods.gcp.roles import GCE, EditAccounts, EditLabels, Role, WriteRole
from conclave.methods.gcp.settings import Config, WriteConfig
from conclave.methods.gcp.tokens import Proof, proven
from conclave.providers.google.mounts import GoogleMount, access_change, access_of, described_access, google_of
from conclave.sdk import (
    Context,
    InvalidRequest,
    IssuedToken,
    Login,
    MountContext,
    ParametersWithGroups,
    Response,
    Step,
    Storage,
    TokenParameters,
    Unavailable,
    hints,
    operation,
)
from conclave.sdk.auth.checks import check_origin, check_same_policies, check_unchanged
from conclave.sdk.auth.named_roles import ROLES, RoleMethod, role_path
from conclave.sdk.auth.provider_health import health_of
from conclave.sdk.crypto import new_uuid
from conclave.sdk.engine.recoverable import Recoverable, RoleId
from conclave.sdk.engine.reports import roles_in
from conclave.sdk.engine.risks import Reviewed, Risk
from conclave.sdk.fields.bodies import decode_fields
from conclave.sdk.formats import clean_value

PROVIDER: Final = "Google Cloud"
_UNBOUND: Final = (
    "a role of the type gce needs bound_projects, or named bound_service_accounts, because a stranger's instance can have "
    "any zone, label or group; to admit all projects, set allow_strangers=true"
)


class TokenLogin(Struct):
    role: Annotated[str, Meta(description="Required. The role.")] = ""
    jwt: Annotated[
        str, Meta(description="Required. A token that a service account has signed, or an instance's identity token.")
    ] = ""


def _risks_of_role(ctx: MountContext, name: str) -> Iterator[Risk]:
    role = ctx.storage.get(role_path(name), Role)
    if role and role.admits_strangers:
        yield Risk("it admits instances of a stranger's project", fields={"bound_projects": "PROJECT"})


class Gcp(GoogleMount, RoleMethod):
    """Login of service accounts and instances of Google Cloud."""

    type = "gcp"
    # A role can be recovered from a snapshot. A deleted one gets its `role_id` back, which can name the alias of its logins.
    recoverable = (Recoverable("role/{name}", role_id=RoleId(role_path, Role)),)
    importer = "conclave.methods.gcp.importing:GcpImporter"
    # Reports call `_risks_of_role` for each role, to list those with unsafe settings.
    reviewed = (Reviewed(roles_in("role/", is_lower_case=True), _risks_of_role),)
    role_type = Role
    role_fields = staticmethod(roles.described)
    # The web interface does not offer `roles`, which is only a second path for the list of roles.
    unlisted = ("roles",)

    # -- configuration and roles --

    @operation("config", update=WriteConfig)
    async def write_config(self, ctx: MountContext, body: WriteConfig) -> Step:
        """Change the credentials for Google's APIs, and the names and metadata of aliases."""
        # The fields that all Google mounts share, such as the credentials, are checked here. `store_access` stores them.
        store_access = await access_change(ctx, body, settings.SERVICES)

        def write(step: MountContext) -> Response:
            step.storage.put("config", settings.changed(_config(step), body))
            health_of(step, self.type).forget(PROVIDER)
            return store_access(step, _config(step).disable_automated_rotation)

        return write

    @operation("config", read=True)
    def read_config(self, ctx: Context) -> Response:
        """Return the configuration, without the private key."""
        config = _config(ctx)
        access = access_of(ctx)
        shared = described_access(ctx, is_rotation_disabled=config.disable_automated_rotation)
        return Response(settings.described(config, access.credentials) | shared)

    @operation("role/{name}", update=WriteRole)
    def write_role(self, ctx: Context, name: str, body: WriteRole) -> Response:
        """Create or change a role."""
        _, undeclared = decode_fields(WriteRole, ctx.request)
        unknown = [each for each in undeclared if each != "name"]
        if unknown:  # An unknown field may be a misspelt bound, without which the role would admit too many.
            raise InvalidRequest(f"unknown fields: {', '.join(unknown)[:200]}")
        before = ctx.storage.get(role_path(name), Role)
        role = roles.changed(before or Role(new_uuid(ctx.random), body.type or ""), body)
        # `allow_strangers` is not stored. A role that already admits strangers may go on doing so without the field.
        allows_strangers = body.allow_strangers
        if allows_strangers is None:
            allows_strangers = before is not None and before.admits_strangers
        if role.admits_strangers and not allows_strangers:
            raise InvalidRequest(_UNBOUND)
        if role.bound_zones and role.bound_regions:
            ctx.warn("bound_regions has no effect, because bound_zones is set")
        ctx.storage.put(role_path(name), role)
        return Response()

    @operation("role/{name}/service-accounts", update=EditAccounts)
    @hints(title="Edit service accounts")
    def edit_accounts(self, ctx: Context, name: str, body: EditAccounts) -> Response:
        """Add and remove service accounts of a role of the type iam."""
        ctx.storage.put(role_path(name), roles.with_accounts(_role(ctx, name), body))
        return Response()

    @operation("role/{name}/labels", update=EditLabels)
    @hints(title="Edit labels")
    def edit_labels(self, ctx: Context, name: str, body: EditLabels) -> Response:
        """Add and remove labels of a role of the type gce."""
        ctx.storage.put(role_path(name), roles.with_labels(_role(ctx, name), body))
        return Response()

    list_roles_in_plural = ROLES.lister("List the roles.", at=("roles",))

    # -- logins --

    @operation("login", update=TokenLogin, authenticated=False)
    async def login(self, ctx: MountContext, body: TokenLogin) -> Response:
        """Log in with a signed token."""
        if not body.role:
            raise InvalidRequest("role is required")
        role = _role(ctx, body.role)
        config = _config(ctx)
        google = google_of(ctx)
        if not (text := clean_value(body.jwt)):
            raise InvalidRequest("jwt argument is required")
        # This rejects a client outside the role's `token_bound_cidrs`, before any call to Google.
        check_origin(ctx, role.parameters)
        with _asking_google(ctx):
            proof = await proven(ctx, google, text, body.role, role)
            account = await admitted_account(google, role, proof)
            instance = proof.instance if role.type == GCE else None
            project = instance.project_id if instance else account.project_id
            # The groups are the project, and the folders and the organization above it. None means the same as [].
            groups = await ancestors(google, project) if role.add_group_aliases else None

        def confirm(storage: Storage) -> None:
            # This runs in the step that creates the token. The role may have changed during the calls to Google.
            check_unchanged(storage, role_path(body.role), role)

        login = Login(
            alias_name=config.alias_name(role, account, instance),
            display_name=instance.instance_name if instance else account.email,
            parameters=role.parameters,
            metadata=config.metadata(body.role, account, instance),
            groups=groups,
            confirm=confirm,
            evidence=Proof(body.role, account.unique_id, proof.instance).text(),
            role=body.role,
        )
        return Response(login=login)

    @override
    def login_role(self, ctx: Context, path: str) -> str:
        if path != "login":
            return ""
        body, _ = decode_fields(TokenLogin, ctx.request)
        return body.role

    async def renewal(self, ctx: MountContext, token: IssuedToken) -> TokenParameters:
        """Check the account or instance again, and return the role's current token parameters."""
        if not token.evidence:
            raise InvalidRequest("the token's metadata does not name its role and service account")
        proof = msgspec.json.decode(token.evidence, type=Proof)
        role = _role(ctx, proof.role)
        google = google_of(ctx)
        check_same_policies(token, role.parameters)
        with _asking_google(ctx):
            account = await admitted_account(google, role, proof)
            instance = proof.instance if role.type == GCE else None
            project = instance.project_id if instance else account.project_id
            groups = await ancestors(google, project) if role.add_group_aliases else []
        return ParametersWithGroups(**msgspec.structs.asdict(role.parameters), groups=groups)


def _config(ctx: Context) -> Config:
    return ctx.storage.recall("config", Config) or Config()


def _role(ctx: Context, name: str) -> Role:
    role = ctx.storage.recall(role_path(name), Role) if "/" not in name else None
    if role is None:
        raise InvalidRequest(f'role "{name[:200]}" not found')
    return role


@contextmanager
def _asking_google(ctx: MountContext) -> Iterator[None]:
    """Record Google's health. The reason of a failure goes to the log, because the client may be a stranger."""
    try:
        with health_of(ctx, Gcp.type).watching(PROVIDER):
            yield
    except Unavailable:
        raise Unavailable("Google Cloud cannot confirm the identity now; the server's log has the reason") from None
