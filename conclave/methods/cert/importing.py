"""Imports the configuration, the certificate revocation lists (CRLs) and the roles of a cert mount of Vault or OpenBao.

The source stores roles below `cert/`, with Go's field names. Each object is imported in a `ctx.item` block. If the block
fails, its writes are undone, the report names the object, and the import goes on after the block.
"""

import base64
from typing import Final, override

from msgspec import structs

from conclave.methods.cert import chains
from conclave.methods.cert.certificates import UNREADABLE
from conclave.methods.cert.method import BY_KEY_IDS, CACHE_MAX, OCSP_CACHE_DEFAULT, ROLES, Config
from conclave.methods.cert.revocation_lists import LISTS, SERIALS_MAX, RevocationList, schedule_refresh
from conclave.methods.cert.roles import RETRIES_MAX, Role, check_usable
from conclave.sdk.formats import NANOSECONDS
from conclave.sdk.importing import (
    ImportContext,
    ImportedLogin,
    Importer,
    Record,
    SourceLogin,
    Unsupported,
    token_parameters,
)
from conclave.sdk.x509 import Certificate

# The source's older names of the token parameters.
_OLDER_FIELDS: Final = {
    "policies": "Policies",
    "ttl": "TTL",
    "max_ttl": "MaxTTL",
    "period": "Period",
    "bound_cidrs": "BoundCIDRs",
}


class CertImporter(Importer):
    known_paths = ("config", "cert/", "crls/")

    @override
    def import_records(self, ctx: ImportContext) -> None:
        if record := ctx.source.record("config"):
            with ctx.item("config", "", record):
                ctx.storage.put("config", _config(record))
        has_all_lists = True
        for name, record in ctx.source.records("crls/"):
            with ctx.item(f"crls/{name}", "cert_crls", record):
                _import_list(ctx, name, record)
            if not ctx.storage.exists(LISTS.path(name)):  # The block has failed.
                has_all_lists = False
        for name, record in ctx.source.records("cert/"):
            with ctx.item(f"certs/{name}", "cert_roles", record):
                if not has_all_lists:
                    raise Unsupported(
                        "a CRL of the mount is left out, so the role would admit revoked certificates",
                        "set the CRL, and then create the role again",
                    )
                ctx.storage.put(ROLES.path(name), _role(ctx, name, record))

    @override
    def import_login(self, ctx: ImportContext, login: SourceLogin) -> ImportedLogin:
        """Bind the renewals of an imported token to the certificate of its login.

        OpenBao stores that certificate with the token. Vault stores only its key ids, which are also in the token's metadata.
        The evidence `BY_KEY_IDS` tells a renewal to compare those.
        """
        del ctx
        try:
            evidence = chains.identity(Certificate(base64.b64decode(login.internal_data["certificate"])))
        except (KeyError, *UNREADABLE):
            evidence = BY_KEY_IDS
        return ImportedLogin(login.metadata, evidence)


def _config(record: Record) -> Config:
    cache_size = record.integer("ocsp_cache_size")
    return Config(
        disable_binding=record.flag("disable_binding"),
        enable_identity_alias_metadata=record.flag("enable_identity_alias_metadata"),
        ocsp_cache_size=min(cache_size, CACHE_MAX) or OCSP_CACHE_DEFAULT,
        enable_metadata_on_failures=record.flag("enable_metadata_on_failures"),
        role_cache_size=min(record.integer("role_cache_size"), CACHE_MAX),
        # If the source has no size, the default applies, but a read shows 0.
        has_default_cache=not cache_size,
    )


def _import_list(ctx: ImportContext, name: str, record: Record) -> None:
    serials = [str(int(serial)) for serial in record.get("serials") or ()]
    origin = record.child("cdp")  # the CRL distribution point, from which the list was fetched
    found = RevocationList(
        # Each serial number is stored between two spaces, as in " 12 345 ".
        serials=f" {' '.join(serials)} ",
        url=origin.text("url"),
        # The date of issue is unknown. With 0, a refresh rejects no list as older than this one.
        issued_seconds=0,
        expires_seconds=origin.time_ns("valid_until") // NANOSECONDS,
    )
    ctx.storage.put(LISTS.path(name), found)
    schedule_refresh(ctx, LISTS.path(name), found)
    if len(serials) > SERIALS_MAX:
        reason = f"it applies, but cannot be updated while it has more than {SERIALS_MAX} entries"
        ctx.note(f"crls/{name}", reason, "use OCSP for further revocations")


def _role(ctx: ImportContext, name: str, record: Record) -> Role:
    # The role's name comes from its path. `ignore` marks the field as dropped on purpose.
    record.ignore("Name")
    role = Role(
        certificate=record.text("Certificate"),
        display_name=record.text("DisplayName") or name,
        parameters=token_parameters(record, **_OLDER_FIELDS),
        allowed_names=record.texts("AllowedNames") or None,
        allowed_common_names=record.texts("AllowedCommonNames") or None,
        allowed_dns_sans=record.texts("AllowedDNSSANs") or None,
        allowed_email_sans=record.texts("AllowedEmailSANs") or None,
        allowed_uri_sans=record.texts("AllowedURISANs") or None,
        allowed_organizational_units=record.texts("AllowedOrganizationalUnits") or None,
        allowed_organizations=record.texts("AllowedOrganizations") or None,
        required_extensions=record.texts("RequiredExtensions") or None,
        allowed_metadata_extensions=record.texts("AllowedMetadataExtensions") or None,
        ocsp_enabled=record.flag("OcspEnabled"),
        ocsp_ca_certificates=record.text("OcspCaCertificates"),
        ocsp_servers_override=record.texts("OcspServersOverride") or None,
        ocsp_fail_open=record.flag("OcspFailOpen"),
        ocsp_query_all_servers=record.flag("OcspQueryAllServers"),
        ocsp_this_update_max_age=record.seconds("OcspThisUpdateMaxAge"),
    )
    retries = record.integer("OcspMaxRetries")
    if "OcspMaxRetries" in record.fields:  # A stored 0 counts; a role without the field keeps the default.
        role = structs.replace(role, ocsp_max_retries=min(retries, RETRIES_MAX))
    check_usable(role)
    if retries > RETRIES_MAX:
        ctx.note(f"certs/{name}", f"ocsp_max_retries is lowered to {RETRIES_MAX}, which is the limit")
    return role
