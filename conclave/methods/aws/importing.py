"""Imports the configuration, roles and tokens of an aws auth mount of Vault or OpenBao.

Conclave has only the auth type iam, so a role that relies on a check of EC2 instances is left out.

If the configuration cannot be imported, all roles are left out, too. The configuration may require that each login signs a
header with this server's id (`iam_server_id_header_value`). Without it, the roles would accept logins that lack this header.
"""

from typing import Final, override

from conclave.methods.aws.aliases import IDENTITY, Identity, WriteIdentity, changed_identity
from conclave.methods.aws.method import Evidence
from conclave.methods.aws.roles import EC2_FIELDS, IAM, Role
from conclave.methods.aws.settings import (
    ACCOUNTS,
    CLIENT,
    FIXED_STS,
    ROOT_KEY,
    WEB_IDENTITY_FIELDS,
    AccountRole,
    Config,
    checked_config,
)
from conclave.providers.aws import check_key_pair
from conclave.sdk.auth.named_roles import role_path
from conclave.sdk.crypto import new_uuid
from conclave.sdk.importing import (
    ImportContext,
    ImportedLogin,
    Importer,
    Record,
    SourceLogin,
    Unsupported,
    token_parameters,
)
from conclave.sdk.importing.external import import_root_schedule, noting_rejection

# The fields that roles had before `token_policies`, `token_ttl` and so on. They are stored under their names in the API.
_OLDER_FIELDS: Final = {name: name for name in ("policies", "ttl", "max_ttl", "period")}
# The records of the auth type ec2. They are known, but not imported.
_OF_EC2: Final = ("config/certificate/", "config/tidy/", "whitelist/", "blacklist/", "accesslist/", "denylist/")


class AwsImporter(Importer):
    known_paths = (CLIENT, IDENTITY, f"{ACCOUNTS}/", "config/version", "role/", *_OF_EC2)

    @override
    def import_records(self, ctx: ImportContext) -> None:
        is_config_complete = True
        for path, convert in ((CLIENT, _config), (IDENTITY, _identity)):
            if record := ctx.source.record(path):
                with ctx.item(path, "", record):
                    ctx.storage.put(path, convert(ctx, record))
                    if path == CLIENT:
                        import_root_schedule(ctx, ROOT_KEY, record)
                if not ctx.storage.exists(path):  # `ctx.item` has reported an error, and undone the write.
                    is_config_complete = False
        for account, record in ctx.source.records(f"{ACCOUNTS}/"):
            with ctx.item(f"{ACCOUNTS}/{account}", "aws_auth_accounts", record):
                ctx.storage.put(
                    f"{ACCOUNTS}/{account}", AccountRole(record.text("sts_role"), record.text("external_id"))
                )
        for name, record in ctx.source.records("role/"):
            with ctx.item(f"role/{name}", "aws_auth_roles", record):
                if not is_config_complete:
                    raise Unsupported("the mount's configuration is left out", "write the configuration, then the role")
                ctx.storage.put(role_path(name), _role(ctx, record))

    @override
    def import_login(self, ctx: ImportContext, login: SourceLogin) -> ImportedLogin:
        """Keep the role and the IAM user or role of a token's login as its `Evidence`, which a renewal checks again.

        A token of the type ec2, or one with an inferred EC2 instance, gets no evidence, and is not renewed.
        """
        del ctx
        known = {**login.metadata, **login.internal_data}
        role = str(known.get("role_name") or "")
        arn = str(known.get("canonical_arn") or "")
        unique_id = str(known.get("client_user_id") or "")
        if not (role and arn and unique_id) or known.get("inferred_entity_id"):
            return ImportedLogin(login.metadata, "")
        return ImportedLogin(login.metadata, Evidence(role, arn, unique_id).text())


def _config(ctx: ImportContext, record: Record) -> Config:
    config = Config(
        access_key=record.text("access_key"),
        secret_key=record.text("secret_key"),
        endpoint=record.text("endpoint"),
        iam_endpoint=record.text("iam_endpoint"),
        sts_endpoint=record.text("sts_endpoint"),
        sts_region=record.text("sts_region"),
        use_sts_region_from_client=record.flag("use_sts_region_from_client"),
        iam_server_id_header_value=record.text("iam_server_id_header_value"),
        allowed_sts_header_values=record.texts("allowed_sts_header_values"),
        max_retries=max(record.integer("max_retries"), -1),
        disable_automated_rotation=record.flag("disable_automated_rotation"),
    )
    record.ignore(*WEB_IDENTITY_FIELDS)
    if record.text("identity_token_audience"):
        ctx.note(
            CLIENT, "Conclave has no workload identity federation", "set access_key, or give the nodes an AWS role"
        )
    elif ctx.request.namespace and not config.access_key:
        ctx.note(CLIENT, "in a namespace, the node's AWS credentials cannot be used", "set access_key and secret_key")
    if config.use_sts_region_from_client and config.sts_endpoint:
        ctx.note(CLIENT, FIXED_STS, "remove sts_endpoint if clients sign for several regions")
    # A failed check is only reported. The configuration is still imported, unchecked if `checked_config` has failed.
    with noting_rejection(ctx, CLIENT):
        config = checked_config(ctx, config)
        check_key_pair(ctx, config.connection(ctx), is_strict=True)
    return config


def _identity(_ctx: ImportContext, record: Record) -> Identity:
    sent = WriteIdentity(
        iam_alias=record.text("iam_alias") or None,
        iam_metadata=_metadata_names(record.child("iam_auth_metadata_handler")),
        ec2_alias=record.text("ec2_alias") or None,
        ec2_metadata=_metadata_names(record.child("ec2_auth_metadata_handler")),
    )
    return changed_identity(Identity(), sent)


def _metadata_names(handler: Record) -> list[str] | None:
    return None if handler.get("auth_metadata") is None else handler.texts("auth_metadata")


def _role(ctx: ImportContext, record: Record) -> Role:
    remedy = "write a role of the type iam for the instances' IAM role"
    if record.text("auth_type") != IAM:
        raise Unsupported("Conclave has no auth type ec2", remedy)
    ec2_checks = [name for name in EC2_FIELDS if record.get(name) or record.get(f"{name}_list")]
    if ec2_checks:
        raise Unsupported(f"Conclave does not look at EC2 instances, as {', '.join(ec2_checks)} would need", remedy)
    record.ignore("hmac_key", "version")  # The key signs role tags, which belong to the auth type ec2.
    return Role(
        id=record.text("role_id") or new_uuid(ctx.random),
        arns=_listed(record, "bound_iam_principal_arn"),
        unique_ids=_listed(record, "bound_iam_principal_id"),
        resolves_ids=record.flag("resolve_aws_unique_ids"),
        parameters=token_parameters(record, **_OLDER_FIELDS),
    )


def _listed(record: Record, name: str) -> list[str]:
    """Return a list that early versions stored as one value."""
    single_value = record.text(name)
    if single_value:
        return [single_value]
    return record.texts(f"{name}_list")
