"""Imports the configuration and roles of a jwt or oidc mount of Vault or OpenBao; `sdk/importing/` has the interface.

`Unsupported` within `ctx.item` leaves out only that object, and the import goes on. `ctx.note` reports an object that is
imported, but behaves differently. Logins that are in progress are not stored, so there are none to import.
"""

from typing import Any, Final, override

from msgspec import structs

from conclave.methods.jwt.claims import as_list, is_bindable
from conclave.methods.jwt.google_credentials import check_credentials
from conclave.methods.jwt.provider_config import GSUITE
from conclave.methods.jwt.roles import BROWSER, TOKEN, Role, check_usable
from conclave.methods.jwt.settings import Config, WriteConfig, checked
from conclave.sdk import InvalidRequest
from conclave.sdk.auth.named_roles import role_path
from conclave.sdk.fields.bodies import convert_fields
from conclave.sdk.importing import (
    ImportContext,
    ImportedLogin,
    Importer,
    Record,
    SourceLogin,
    Unsupported,
    token_parameters,
)
from conclave.sdk.jwt import Leeways

_OLDER_FIELDS: Final = {name: name for name in ("policies", "ttl", "max_ttl", "period", "num_uses", "bound_cidrs")}
"""The former names of `token_policies` and so on, for `token_parameters`. A role stores each under its name in the API."""


class JwtImporter(Importer):
    known_paths = ("config", "role/", "cel/role/")

    @override
    def import_records(self, ctx: ImportContext) -> None:
        if record := ctx.source.record("config"):
            with ctx.item("config", "", record):  # "": it is not counted in the report
                ctx.storage.put("config", _config(ctx, record))
        for name, record in ctx.source.records("role/"):
            with ctx.item(f"role/{name}", "jwt_roles", record):
                ctx.storage.put(role_path(name), _role(ctx, f"role/{name}", record))
        for name, _ in ctx.source.items("cel/role/"):
            ctx.skip(f"cel/role/{name}", "Conclave has no CEL roles", "create a role with bound_claims for its clients")

    @override
    def import_login(self, ctx: ImportContext, login: SourceLogin) -> ImportedLogin:
        """Add the role's name to the metadata, where early versions of Vault did not put it."""
        del ctx
        if login.path.startswith("cel/"):
            raise Unsupported("they belong to CEL roles", "let their clients log in again")
        name = login.internal_data.get("role")
        return ImportedLogin({**login.metadata, "role": name} if name else login.metadata)


def _config(ctx: ImportContext, record: Record) -> Config:
    fields = record.take(*WriteConfig.__struct_fields__)
    fields.setdefault("namespace_in_state", False)  # as in Vault, for configurations that are older than this field
    has_other_names = any(fields.pop("override_allowed_server_names", ()))
    custom = dict(fields.get("provider_config", {}))
    if custom.get("provider") == "kubernetes":
        raise Unsupported(
            "Conclave has no provider kubernetes, which takes the keys from the server's own cluster",
            "set oidc_discovery_url to the cluster's issuer",
        )
    is_confined = bool(ctx.request.namespace)  # A mount in a namespace may not use the node's files and credentials.
    # Google's credentials may be in a file that only the old server has. That must not fail the import, so `provider_config`
    # is left out of the validation, and its credentials are only reported. A mount in a namespace gets no such exception.
    may_lack_file = custom.get("provider") == GSUITE and not is_confined
    sent = convert_fields(WriteConfig, fields | {"provider_config": {}} if may_lack_file else fields)
    config = checked(sent, Config(state_key=ctx.random(32)), is_confined=is_confined)
    if may_lack_file:
        config = structs.replace(config, provider_config=custom)
        _report_google_credentials(ctx, config)
    if has_other_names:
        reason = (
            "override_allowed_server_names is dropped: the provider's certificate must name the host of its address"
        )
        ctx.note("config", reason, "use an address that the certificate names")
    return config


def _report_google_credentials(ctx: ImportContext, config: Config) -> None:
    """Report credentials that this node lacks; the operator can add their file after the import."""
    custom = config.custom
    try:
        check_credentials(custom, is_confined=False)
    except InvalidRequest as error:
        ctx.note(
            "config", f"logins that need Google's directory fail: {error}", "provide the credentials on every node"
        )


def _role(ctx: ImportContext, path: str, record: Record) -> Role:
    parameters = token_parameters(record, **_OLDER_FIELDS)
    if record.flag("token_policies_template_claims") and any("{{" in policy for policy in parameters.policies):
        raise Unsupported(
            "Conclave has no templates in token_policies", "create the role with groups_claim and external groups"
        )
    role = Role(
        type=record.text("role_type") or TOKEN,
        user_claim=record.text("user_claim"),
        is_user_claim_pointer=record.flag("user_claim_json_pointer"),
        bound_audiences=record.texts("bound_audiences"),
        bound_subject=record.text("bound_subject"),
        bound_claims=_bound_claims(ctx, path, record),
        bound_claims_type=record.text("bound_claims_type") or "string",
        claim_mappings=record.text_map("claim_mappings"),
        groups_claim=record.text("groups_claim"),
        leeways=Leeways(
            clock=record.seconds("clock_skew_leeway"),
            expiration=record.seconds("expiration_leeway"),
            not_before=record.seconds("not_before_leeway"),
        ),
        allowed_redirect_uris=record.texts("allowed_redirect_uris"),
        scopes=record.texts("oidc_scopes"),
        max_age_seconds=record.seconds("max_age"),
        parameters=parameters,
        logs_claims=record.flag("verbose_oidc_logging"),
        shows_num_uses=bool(record.integer("num_uses")),
    )
    check_usable(role)
    if record.texts("oauth2_metadata"):
        reason = "oauth2_metadata is dropped: new tokens do not have the provider's tokens in their metadata"
        ctx.note(path, reason, "let the application get them from the provider")
    # Conclave has only the callback mode "client". These fields belong to the other modes, so the report need not name them.
    record.ignore("poll_interval", "oidc_disable_confirmation")
    if (mode := record.text("callback_mode")) not in ("", "client") and role.type == BROWSER:
        reason = f"Conclave has no callback_mode {mode}, so the role admits no logins; its tokens can be renewed"
        ctx.note(path, reason, "set allowed_redirect_uris to the clients' own callback addresses")
        return structs.replace(role, allowed_redirect_uris=[])
    return role


def _bound_claims(ctx: ImportContext, path: str, record: Record) -> dict[str, Any]:
    """Return the bound claims without the values that no claim can match; a claim without values admits nobody."""
    bound = dict(record.get("bound_claims") or {})
    for name, allowed in bound.items():
        if not all(map(is_bindable, as_list(allowed))):
            bound[name] = list(filter(is_bindable, as_list(allowed)))
            reason = f'values of the bound claim "{name}" that are no string, bool or 64-bit number are dropped'
            ctx.note(path, reason, "bind the parts of an object with JSON pointers")
    return bound
