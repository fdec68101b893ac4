"""A role of the cert method: trusted certificates, constraints on the client's certificate, and OCSP settings. Pure."""

import re
from typing import Annotated, Final

from msgspec import Meta, Struct, structs

from conclave.methods.cert.certificates import UNREADABLE, allows_clients, is_authority, read_bundle
from conclave.sdk import MULTILINE, InvalidRequest, TokenParameters, common, keeps_omitted, older_name_of
from conclave.sdk.auth import token_fields
from conclave.sdk.auth.checks import overwritten
from conclave.sdk.auth.token_fields import TokenFields
from conclave.sdk.connectors.http_client import check_address
from conclave.sdk.formats import Seconds
from conclave.sdk.x509 import Certificate

BUNDLE_CHARACTERS_MAX: Final = 64 * 1024
PATTERNS_MAX: Final = 256
"""Limit of the entries of each list."""
PATTERN_CHARACTERS_MAX: Final = 1024
RESPONDERS_MAX: Final = 8
RETRIES_MAX: Final = 10
_REQUIRED_EXTENSION: Final = re.compile(r"(hex:)?\d+(\.\d+)+:")


class Role(Struct, frozen=True, array_like=True):
    """A stored role, with the names of the API. New fields come last, with defaults."""

    certificate: str = ""
    display_name: str = ""
    parameters: TokenParameters = TokenParameters()
    allowed_names: list[str] | None = None
    allowed_common_names: list[str] | None = None
    allowed_dns_sans: list[str] | None = None
    allowed_email_sans: list[str] | None = None
    allowed_uri_sans: list[str] | None = None
    allowed_organizational_units: list[str] | None = None
    allowed_organizations: list[str] | None = None
    required_extensions: list[str] | None = None
    allowed_metadata_extensions: list[str] | None = None
    ocsp_enabled: bool = False
    ocsp_ca_certificates: str = ""
    ocsp_servers_override: list[str] | None = None
    ocsp_fail_open: bool = False
    ocsp_query_all_servers: bool = False
    ocsp_this_update_max_age: int = 0
    ocsp_max_retries: int = 4


@common("certificate", "allowed_common_names", "token_policies", "token_ttl", "token_max_ttl")
@keeps_omitted
class WriteRole(TokenFields):
    """The fields of a role; missing ones stay unchanged."""

    certificate: Annotated[
        str | None,
        Meta(description="Required for a new role. Trusted CAs, or one client's certificate, as PEM."),
        MULTILINE,
    ] = None
    display_name: Annotated[str | None, Meta(description="Display name of tokens; by default the role's name.")] = None
    allowed_names: Annotated[
        list[str] | None, Meta(description="Patterns (with `*`) for the common name, a DNS name or an email address.")
    ] = None
    allowed_common_names: Annotated[list[str] | None, Meta(description="Patterns for the common name.")] = None
    allowed_dns_sans: Annotated[list[str] | None, Meta(description="Patterns for a DNS name.")] = None
    allowed_email_sans: Annotated[list[str] | None, Meta(description="Patterns for an email address.")] = None
    allowed_uri_sans: Annotated[list[str] | None, Meta(description="Patterns for a URI.")] = None
    allowed_organizational_units: Annotated[list[str] | None, Meta(description="Patterns for a unit (OU).")] = None
    allowed_organizations: Annotated[list[str] | None, Meta(description="Patterns for an organization (O).")] = None
    required_extensions: Annotated[
        list[str] | None, Meta(description="Extensions that must all match: `OID:pattern`, or `hex:OID:pattern`.")
    ] = None
    allowed_metadata_extensions: Annotated[
        list[str] | None, Meta(description="OIDs of extensions whose text becomes metadata.")
    ] = None
    ocsp_enabled: Annotated[bool | None, Meta(description="Whether logins check the certificate by OCSP.")] = None
    ocsp_ca_certificates: Annotated[
        str | None, Meta(description="Further certificates that may sign OCSP responses, as PEM."), MULTILINE
    ] = None
    ocsp_servers_override: Annotated[
        list[str] | None, Meta(description="Addresses of OCSP responders, instead of those in the certificate.")
    ] = None
    ocsp_fail_open: Annotated[
        bool | None, Meta(description="Whether to allow a login if no responder knows the status.")
    ] = None
    ocsp_query_all_servers: Annotated[
        bool | None, Meta(description="Whether to query all responders, and not only until one knows the status.")
    ] = None
    ocsp_this_update_max_age: Annotated[
        Seconds | None, Meta(description="Maximum age of an OCSP response; 0: no limit.")
    ] = None
    ocsp_max_retries: Annotated[int | None, Meta(description="Retries of a failed OCSP request; `4` by default.")] = (
        None
    )
    lease: Annotated[Seconds | None, older_name_of("token_ttl")] = None


def changed(before: Role, sent: WriteRole, name: str) -> Role:
    """Return a role after a write.

    Raises:
        InvalidRequest: a field is invalid.
    """
    if sent.ttl is None:  # `ttl` and `lease` are both older names of `token_ttl`, but `merged` knows only `ttl`.
        sent = structs.replace(sent, ttl=sent.lease)
    role = overwritten(before, sent)
    _check_sizes(role)
    check_usable(role)
    parameters = token_fields.merged(before.parameters, sent)
    return structs.replace(role, display_name=role.display_name or name, parameters=parameters)


def check_usable(role: Role) -> None:
    """Check that logins can use a role, whatever its size.

    Raises:
        InvalidRequest: a field is invalid.
    """
    trusted = _bundle(role.certificate, "certificate")
    if not trusted:
        raise InvalidRequest("failed to parse certificate")
    # The first certificate decides whether the role trusts CAs, or exactly that one client certificate.
    if not is_authority(trusted[0]) and not allows_clients(trusted[0]):
        raise InvalidRequest("nonCA certificates should have TLS client authentication set as an extended key usage")
    if not all(map(_REQUIRED_EXTENSION.match, role.required_extensions or ())):
        raise InvalidRequest("each of 'required_extensions' must have the form OID:pattern or hex:OID:pattern")
    _check_ocsp(role)


def ocsp_authorities(role: Role) -> str:
    """Return `ocsp_ca_certificates`. As in Vault, a text that is not PEM counts as empty."""
    return role.ocsp_ca_certificates if "-----BEGIN" in role.ocsp_ca_certificates else ""


def ocsp_servers(role: Role) -> list[str]:
    """Return the addresses of `ocsp_servers_override`. The default scheme is that of most responders, http."""
    return [each if "://" in each else f"http://{each.strip()}" for each in role.ocsp_servers_override or ()]


def _bundle(text: str, field: str) -> tuple[Certificate, ...]:
    try:
        return read_bundle(text)
    except UNREADABLE:
        raise InvalidRequest(f"failed to parse {field}") from None


def _check_sizes(role: Role) -> None:
    for field in ("certificate", "ocsp_ca_certificates"):
        if len(getattr(role, field)) > BUNDLE_CHARACTERS_MAX:
            raise InvalidRequest(f"'{field}' has at most {BUNDLE_CHARACTERS_MAX} characters")
    for field, entries in structs.asdict(role).items():
        if not isinstance(entries, list) or not entries:
            continue
        if len(entries) > PATTERNS_MAX or max(map(len, entries)) > PATTERN_CHARACTERS_MAX:
            raise InvalidRequest(f"'{field}' has at most {PATTERNS_MAX} entries of {PATTERN_CHARACTERS_MAX} characters")


def _check_ocsp(role: Role) -> None:
    _bundle(ocsp_authorities(role), "ocsp_ca_certificates")  # only for its error if they are unreadable
    if len(role.ocsp_servers_override or ()) > RESPONDERS_MAX:
        raise InvalidRequest(f"'ocsp_servers_override' has at most {RESPONDERS_MAX} addresses")
    for address in ocsp_servers(role):
        check_address(address, "ocsp_servers_override")
    if role.ocsp_max_retries < 0:
        raise InvalidRequest("ocsp_max_retries can not be a negative number")
    if role.ocsp_max_retries > RETRIES_MAX:
        raise InvalidRequest(f"'ocsp_max_retries' must be between 0 and {RETRIES_MAX}")
