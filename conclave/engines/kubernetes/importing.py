"""Imports the configuration, roles and leases of a kubernetes mount of Vault or OpenBao, the *source*.

Each `ctx.item` block imports one object. If the block raises `Unsupported` or a request error, its writes are undone, the
report names the object, and the import goes on. `noting_rejection` reports a failed check, too, but keeps the object.
"""

from typing import override

from conclave.engines.kubernetes.cluster import UNMARKED, LeasedObjects
from conclave.engines.kubernetes.engine import ROLES, TARGET, Config, account_name, check_config, check_own_token
from conclave.engines.kubernetes.roles import Role, WriteRole, changed, parsed_rules, parsed_selector
from conclave.sdk.connectors.kubernetes_client import bearer_token, server_address
from conclave.sdk.fields.bodies import convert_fields
from conclave.sdk.importing import ImportContext, ImportedLease, Importer, Record, SourceLease, Unsupported
from conclave.sdk.importing.external import noting_rejection


class KubernetesImporter(Importer):
    known_paths = ("config", "roles/", "wal/")

    @override
    def import_records(self, ctx: ImportContext) -> None:
        if config := ctx.source.record("config"):
            with ctx.item("config", "", config):  # The empty kind keeps it out of the report's counts.
                _import_config(ctx, config)
        for name, record in ctx.source.records("roles/"):
            with ctx.item(f"roles/{name}", "kubernetes_roles", record):
                _import_role(ctx, name, record)
        # The source has an entry in `wal/` for each request that it has yet to roll back. These are only reported.
        for entry_id, entry in ctx.source.records("wal/"):
            with ctx.item(f"wal/{entry_id}"):
                leftover = entry.child("data")
                where = f"named {leftover.text('Name')!r} for the namespace {leftover.text('Namespace')!r}"
                raise Unsupported(f"an unfinished request may have left a role or binding {where}", "delete it")

    @override
    def import_lease(self, ctx: ImportContext, lease: SourceLease) -> ImportedLease:
        held = Record(lease.internal_data)
        binding_kind = "ClusterRoleBinding" if held.flag("cluster_role_binding") else "RoleBinding"
        # The name of each Kubernetes object, by its kind; empty if the source has not created one for this lease.
        created = {
            held.text("created_role_type"): held.text("created_role"),
            binding_kind: held.text("created_role_binding"),
            "ServiceAccount": held.text("created_service_account"),
        }
        objects = LeasedObjects(
            namespace=held.text("service_account_namespace"),
            name=created["ServiceAccount"],  # The role and the binding have the same name.
            kinds=[kind for kind, name in created.items() if name],
            mark=UNMARKED,
        )
        return ImportedLease(objects, target=TARGET)


def _import_config(ctx: ImportContext, record: Record) -> None:
    host = record.text("kubernetes_host")
    config = Config(
        address=server_address(host) if host else "",
        authorities_pem=record.text("kubernetes_ca_cert"),
        token=bearer_token(record.text("service_account_jwt"), "service_account_jwt"),
        ignores_pod=record.flag("disable_local_ca_jwt"),
        written_host=host,
    )
    ctx.storage.put("config", config)
    with noting_rejection(ctx, "config"):
        check_config(config)
        check_own_token(ctx, config)


def _import_role(ctx: ImportContext, name: str, record: Record) -> None:
    """Convert a stored role to the fields of a write, and store the role that such a write would create."""
    record.ignore("name")
    lifetimes = {field: record.seconds(field) for field in ("token_default_ttl", "token_max_ttl")}
    sent = convert_fields(WriteRole, record.take(*WriteRole.__struct_fields__) | lifetimes)
    selector_text = sent.allowed_kubernetes_namespace_selector
    rules_text = sent.generated_role_rules
    selector = parsed_selector(selector_text) if selector_text else None
    rules = parsed_rules(rules_text) if rules_text else None
    ctx.storage.put(ROLES.path(name), changed(Role(), sent, selector, rules))
    if sent.name_template:
        with noting_rejection(ctx, f"roles/{name}"):
            account_name(ctx, sent.name_template, name)  # only to check the template
