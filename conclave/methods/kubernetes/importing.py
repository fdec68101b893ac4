"""Imports the configuration and roles of a kubernetes auth mount of Vault or OpenBao.

An error in a `with ctx.item(…)` block undoes only that block, and is reported; the import goes on.
"""

from typing import Final, override

from conclave.methods.kubernetes.method import WriteConfig, check_pod, parsed_config
from conclave.methods.kubernetes.roles import BY_UID, Role, parsed_selector
from conclave.sdk import InvalidRequest
from conclave.sdk.auth.named_roles import role_path
from conclave.sdk.importing import ImportContext, ImportedLogin, Importer, Record, SourceLogin, token_parameters

_OLDER_FIELDS: Final = {name: name for name in ("policies", "ttl", "max_ttl", "period", "num_uses")}
"""The older names of the `token_*` fields, each with its name in the source's record, which is the same."""


class KubernetesImporter(Importer):
    known_paths = ("config", "role/")

    @override
    def import_records(self, ctx: ImportContext) -> None:
        if record := ctx.source.record("config"):
            with ctx.item("config", "", record):
                _import_config(ctx, record)
        for name, record in ctx.source.records("role/"):
            with ctx.item(f"role/{name}", "kubernetes_auth_roles", record):
                ctx.storage.put(role_path(name), _role(record))

    @override
    def import_login(self, ctx: ImportContext, login: SourceLogin) -> ImportedLogin:
        """Keep the pod's token, which each renewal checks again. Vault does not store it, so it is empty for its logins."""
        del ctx
        return ImportedLogin(login.metadata, evidence=login.internal_data.get("jwt") or "")


def _import_config(ctx: ImportContext, record: Record) -> None:
    sent = WriteConfig(
        kubernetes_host=record.text("host"),
        kubernetes_ca_cert=record.text("ca_cert"),
        token_reviewer_jwt=record.text("token_reviewer_jwt"),
        pem_keys=record.texts("pem_keys"),
        disable_local_ca_jwt=record.flag("disable_local_ca_jwt"),
        issuer=record.text("issuer"),
        disable_iss_validation=record.flag("disable_iss_validation"),
        use_annotations_as_alias_metadata=record.flag("use_annotations_as_alias_metadata"),
    )
    ctx.storage.put("config", parsed_config(sent))
    # A configuration may rely on the CA certificates and the token of the pod in which the server runs. If Conclave lacks
    # those, the configuration is still imported, with a note.
    try:
        check_pod(sent)
    except InvalidRequest as error:
        remedy = "run Conclave in the cluster, or set kubernetes_ca_cert and token_reviewer_jwt"
        ctx.note("config", f"it relies on the server's own pod, but {error}", remedy)


def _role(record: Record) -> Role:
    selector = record.text("bound_service_account_namespace_selector")
    return Role(
        names=record.texts("bound_service_account_names"),
        namespaces=record.texts("bound_service_account_namespaces"),
        namespace_selector=selector,
        audience=record.text("audience"),
        alias_name_source=record.text("alias_name_source") or BY_UID,
        parameters=token_parameters(record, bound_cidrs="BoundCIDRs", **_OLDER_FIELDS),
        selector=parsed_selector(selector) if selector else None,
        shows_num_uses=bool(record.integer("num_uses")),
    )
