"""Imports the configuration, roles, static keys and leases of an aws mount of Vault or OpenBao.

`ctx.source` has the old server's records. Each `with ctx.item(…)` imports one object. If the block raises `Unsupported` or a
request error, its writes are undone, the report names the object, and the import goes on (`sdk/importing/importer.py`).
"""

from typing import Any, override

import msgspec

from conclave.engines.aws import static_roles, users
from conclave.engines.aws.config import ROOT_KEY, Config, LeaseTimes, check_config, configured
from conclave.engines.aws.own_account import plan_search
from conclave.engines.aws.roles import ROLES, Role, legacy_role
from conclave.engines.aws.sessions import Session
from conclave.providers.aws import Key, check_key_pair
from conclave.providers.aws.root_key import TARGET
from conclave.sdk.formats import NANOSECONDS
from conclave.sdk.importing import ImportContext, ImportedLease, Importer, Record, SourceLease, Unsupported
from conclave.sdk.importing.external import import_root_schedule, noting_rejection, unfinished_rotations


class AwsImporter(Importer):
    known_paths = ("config/root", "config/lease", "role/", "policy/", "static-roles/", "static-creds/", "wal/")

    @override
    def import_records(self, ctx: ImportContext) -> None:
        ctx.storage.put("config/root", Config())  # Without one, Vault uses the node's credentials.
        if config := ctx.source.record("config/root"):
            with ctx.item("config/root", "", config):
                _import_config(ctx, config)
        if times := ctx.source.record("config/lease"):
            with ctx.item("config/lease", "", times):
                ctx.storage.put("config/lease", LeaseTimes(times.seconds("Lease"), times.seconds("LeaseMax")))
        for name, record in ctx.source.records("role/"):
            with ctx.item(f"roles/{name}", "aws_roles", record):
                ctx.storage.put(ROLES.path(name), _role(record))
        # `policy/` has roles in an older format, which Vault converts only at their first use.
        for name, text in ctx.source.items("policy/"):
            if not ctx.storage.exists(ROLES.path(name)):
                with ctx.item(f"roles/{name}", "aws_roles"):
                    ctx.storage.put(ROLES.path(name), legacy_role(text.decode()))
        for name, record in ctx.source.records("static-roles/"):
            current = ctx.source.record(f"static-creds/{name}") or Record({})
            with ctx.item(f"static-roles/{name}", "aws_static_roles", record, current):
                _import_static_role(ctx, name, record, current)
        # No static role may hand out the mount's own IAM user, so a task finds out which user that is.
        plan_search(ctx, configured(ctx).access_key)
        # An entry of the kind "user" in the source's `wal/` names an IAM user whose creation was not finished. No client got
        # that user, so it is removed at once.
        for name, _ in unfinished_rotations(ctx, kind="user", name_field="UserName"):
            users.plan_removal(ctx, users.Claim(users.User(name), claimed_ns=ctx.now_ns), seconds=0)

    @override
    def import_lease(self, ctx: ImportContext, lease: SourceLease) -> ImportedLease:
        data = Record(lease.internal_data)
        if data.flag("is_sts"):
            return ImportedLease(Session())
        if not data.text("username"):  # To IAM, an empty name means the caller.
            raise Unsupported("the lease names no IAM user", "delete its user in IAM")
        return ImportedLease(users.User(data.text("username")), target=TARGET)


def _converted[S: msgspec.Struct](fields: dict[str, Any], as_type: type[S]) -> S:
    """Return a stored type from its fields by name, after checking their types."""
    # The constructor checks no types, but `convert` does. It needs a tuple, because stored types are `array_like`.
    return msgspec.convert(msgspec.structs.astuple(as_type(**fields)), as_type)


def _import_config(ctx: ImportContext, record: Record) -> None:
    config = _converted(record.take(*Config.__struct_fields__), Config)
    ctx.storage.put("config/root", config)
    import_root_schedule(ctx, ROOT_KEY, record)
    record.ignore("identity_token_ttl", "role_arn")  # They have an effect only with an audience.
    if record.text("identity_token_audience"):
        ctx.note("config/root", "Conclave has no workload identity federation", "configure an access key")
    elif ctx.request.namespace and not config.access_key:
        ctx.note("config/root", "in a namespace, the node's credentials cannot be used", "configure an access key")
    with noting_rejection(ctx, "config/root"):
        check_config(ctx, config)
        check_key_pair(ctx, config.settings(is_confined=False), is_strict=True)


def _role(record: Record) -> Role:
    record.ignore("version")
    if record.text("invalid_data") or not record.texts("credential_types"):
        raise Unsupported("it has no valid credential type", "write the role again")
    # The source has other names for two fields, and another unit for the durations. All other fields are copied.
    renamed = {"types": "credential_types", "is_legacy": "prohibit_flexible_cred_path"}
    durations = ("default_sts_ttl", "max_sts_ttl")
    copied = [name for name in Role.__struct_fields__ if name not in renamed and name not in durations]
    fields = record.take(*copied, **renamed)
    return _converted(fields | {name: record.seconds(name) for name in durations}, Role)


def _import_static_role(ctx: ImportContext, name: str, record: Record, current: Record) -> None:
    record.ignore("name")
    if not (record.text("username") and current.text("access_key")):
        raise Unsupported("it has no key", "create the static role again")
    period = max(record.seconds("rotation_period"), static_roles.PERIOD_SECONDS_MIN)
    role = static_roles.StaticRole(
        username=record.text("username"),
        rotation_period=period,
        assume_role_arn=record.text("assume_role_arn"),
        assume_role_session_name=record.text("assume_role_session_name"),
        external_id=record.text("external_id"),
        user_id=record.text("id"),
        key=Key(current.text("access_key"), current.text("secret_key")),
        due_ns=ctx.from_wall(current.time_ns("expiration")) or ctx.now_ns + period * NANOSECONDS,
    )
    static_roles.check_free(ctx, name, role)
    static_roles.save(ctx, name, role)
