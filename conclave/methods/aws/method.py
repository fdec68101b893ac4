"""The operations of the aws auth method: roles, logins and renewals.

A client signs a GetCallerIdentity request with its AWS credentials. The method sends that request to STS, which names the
signer, the *caller*. The login succeeds if the role is *bound* to the caller: the role lists its ARN, or its unique id
(`roles.py`). Only Vault's auth type `iam` is supported; the paths of the type `ec2` always fail.
"""

from typing import override

import msgspec
from msgspec import Struct, structs

from conclave.methods.aws.aliases import AliasOperations, stored_identity
from conclave.methods.aws.callers import caller_of
from conclave.methods.aws.directory import is_bound, unique_ids
from conclave.methods.aws.principals import Caller, principal_of
from conclave.methods.aws.roles import Role, WriteRole, changed, described, warnings
from conclave.methods.aws.settings import ACCOUNT_ROLES, CLIENT, ROOT_KEY, Config, SettingsOperations, stored_config
from conclave.methods.aws.signed_requests import LOGIN_BYTES_MAX, NO_EC2, IamLogin, checked_request
from conclave.sdk import (
    Context,
    InvalidRequest,
    IssuedToken,
    Login,
    MountContext,
    Response,
    Step,
    Storage,
    TokenParameters,
    exists_in,
    operation,
)
from conclave.sdk.auth.checks import check_current, check_origin, check_unchanged
from conclave.sdk.auth.deletions import Deletion, delete_with_tokens
from conclave.sdk.auth.named_roles import ROLES, RoleMethod, role_path
from conclave.sdk.crypto import new_uuid
from conclave.sdk.engine.recoverable import Recoverable, RoleId
from conclave.sdk.fields.bodies import decode_fields


class Evidence(Struct, frozen=True, array_like=True):
    """What a token keeps of its login, as JSON. New fields come last, with defaults."""

    role: str
    arn: str
    unique_id: str

    def text(self) -> str:
        return msgspec.json.encode(self).decode()


class Aws(SettingsOperations, AliasOperations, RoleMethod):
    """Login with the credentials of AWS IAM users and roles."""

    type = "aws"
    # A role can be recovered from a snapshot, and keeps its id. That fails if IAM now has other unique ids for its ARNs.
    recoverable = (
        Recoverable("role/{name}", pinned=("bound_iam_principal_id",), role_id=RoleId(role_path, Role, "id")),
    )
    importer = "conclave.methods.aws.importing:AwsImporter"
    calls_outside = True
    # Lazy imports that the main process loads together with the mount.
    libraries = ("conclave.sdk.connectors.http_pool", "botocore.auth", "botocore.credentials", "encodings.utf_8_sig")
    # A restore keeps the method's rotated access key if these endpoints are the same. It reports a key that it sets back.
    compared = (ROOT_KEY.compared(Config, lambda config: (config.iam_endpoint, config.sts_endpoint)),)
    # With these two, `RoleMethod` reads and shows a role.
    role_type = Role
    role_fields = staticmethod(described)
    # The web interface does not offer the routes that start like this.
    unlisted = ("roles", "role/{name}/tag", "config/certificate", "config/tidy", "roletag-", "tidy")

    # -- roles --

    @operation("role/{name}", update=WriteRole)
    async def write_role(self, ctx: MountContext, name: str, body: WriteRole) -> Step:
        """Create or change a role. With `resolve_aws_unique_ids`, this looks up the ARNs in IAM."""
        # Other requests may change the role during the lookup in IAM. So the step builds the role again from the newest
        # record, and fails if that role needs the ids of other ARNs than those that were looked up.
        new_id = new_uuid(ctx.random)
        arns = changed(ctx.storage.get(role_path(name), Role), body, new_id).unresolved_arns
        ids = await unique_ids(ctx, arns)

        def write(step: MountContext) -> Response:
            role = changed(step.storage.get(role_path(name), Role), body, new_id)
            if role.unresolved_arns:
                check_current(arns, role.unresolved_arns)
                role = structs.replace(role, unique_ids=ids)
            step.storage.put(role_path(name), role)
            for text in warnings(role):
                step.advise(text)
            return Response()

        return write

    @operation("role/{name}", delete=Deletion)
    @override
    def delete_role(self, ctx: MountContext, name: str, body: Deletion) -> Response:
        """Delete a role, and revoke its tokens."""
        if role := ctx.storage.get(role_path(name), Role):
            delete_with_tokens(ctx, body, role_path(name), "role_id", role.id)
        return Response()

    list_roles_in_plural = ROLES.lister("List the roles, like `role`.", at=("roles", "roles/"))

    # For roles, `config/sts` and `config/client`, this tells whether a write needs the capability `create` or `update`.
    exists = exists_in(ROLES, ACCOUNT_ROLES, setting=CLIENT)

    # -- logins --

    @operation("login", update=IamLogin, authenticated=False, body_bytes_max=LOGIN_BYTES_MAX)
    async def login(self, ctx: MountContext, body: IamLogin) -> Response:
        """Log in with a signed GetCallerIdentity request."""
        config = stored_config(ctx.storage)
        request = checked_request(body, config.iam_server_id_header_value, config.allowed_sts_header_values)
        caller = await caller_of(ctx, config, request)
        principal = caller.principal
        name = body.role or principal.name
        role = ctx.storage.recall(role_path(name), Role) if "/" not in name else None
        if role is None:
            raise InvalidRequest(f"entry for role {name[:200]} not found")
        # This rejects a client outside the role's `token_bound_cidrs`.
        check_origin(ctx, role.parameters)
        if not await is_bound(ctx, role, caller):
            raise InvalidRequest(f'IAM Principal "{caller.arn}" does not belong to the role "{name}"')

        def confirm(storage: Storage) -> None:
            # The configuration or the role may have changed while this login waited for AWS.
            check_current(config.for_logins(), stored_config(storage).for_logins())
            check_unchanged(storage, role_path(name), role)

        identity = stored_identity(ctx.storage)
        login = Login(
            alias_name=identity.alias_name(caller, role),
            display_name=f"{principal.name}/{principal.session}".rstrip("/"),
            parameters=role.parameters,
            metadata=identity.metadata(caller) | {"role_id": role.id},
            alias_metadata=identity.metadata(caller),
            confirm=confirm,
            evidence=Evidence(name, caller.arn, caller.unique_id).text(),
            role=name.lower(),
        )
        return Response(login=login)

    @override
    def login_role(self, ctx: Context, path: str) -> str:
        # Rate limits ask for the role before STS has named the caller. So a login without the field `role` has none here.
        if path != "login":
            return ""
        body, _ = decode_fields(IamLogin, ctx.request)
        return body.role.lower()

    async def renewal(self, ctx: MountContext, token: IssuedToken) -> TokenParameters:
        """Check that the role still accepts the token's signer, and return its current token parameters."""
        if not token.evidence:
            raise InvalidRequest("the token has no record of its IAM principal; log in again")
        evidence = msgspec.json.decode(token.evidence, type=Evidence)
        role = ctx.storage.get(role_path(evidence.role), Role)
        if role is None:
            raise InvalidRequest(f"role {evidence.role} does not exist during renewal")
        caller = Caller(evidence.arn, evidence.unique_id, principal_of(evidence.arn))
        if not await is_bound(ctx, role, caller):
            raise InvalidRequest(f'role "{evidence.role}" no longer bound to ARN "{caller.principal.canonical_arn}"')
        return role.parameters

    # -- the type ec2 --

    @operation("role/{name}/tag", update=True)
    @operation("config/certificate/{name}", update=True)
    @operation("config/tidy/{name}", update=True)
    @operation("roletag-denylist/{name...}", update=True)
    @operation("roletag-blacklist/{name...}", update=True)
    @operation("tidy/{name}", update=True)
    def reject_ec2(self, ctx: Context, name: str) -> Response:
        """Always fails: it belongs to the auth type ec2."""
        del ctx, name
        raise InvalidRequest(NO_EC2)
