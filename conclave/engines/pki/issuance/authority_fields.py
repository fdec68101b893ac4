"""The fields of requests for roots and intermediates, and the parts of a certificate that follow from them.

Three requests use them (`operations/authorities.py`). `GenerateCsr` creates only a signing request, and needs the subject in
`AuthorityFields`. `GenerateRoot` and `SignIntermediate` create a CA's certificate, so they also have `ConstrainedFields`: the
limits on what that CA may sign. `@common` names the fields that a form shows first.
"""

from collections.abc import Iterable
from ipaddress import ip_network
from typing import Annotated

from cryptography import x509
from msgspec import Meta

from conclave.engines.pki.encoding import extensions, fields
from conclave.engines.pki.encoding.extensions import Extension, extension
from conclave.engines.pki.encoding.fields import String, Strings
from conclave.engines.pki.encoding.names import names_in, organization_parts
from conclave.engines.pki.issuance.roles import Role
from conclave.engines.pki.store.catalog import DEFAULT
from conclave.sdk import Context, InvalidRequest, common, ignored, in_path
from conclave.sdk.fields.managed_keys import ManagedKey
from conclave.sdk.formats import Seconds


class AuthorityFields(fields.CertificateFields):
    """The fields of certificates and signing requests of authorities."""

    common_name: Annotated[
        fields.CommonName, Meta(description="The common name. A CA certificate needs this or another subject field.")
    ] = ""
    country: fields.Countries = []
    province: fields.Provinces = []
    locality: fields.Localities = []
    street_address: fields.Streets = []
    postal_code: fields.PostalCodes = []
    organization: fields.Organizations = []
    ou: fields.Units = []
    signature_bits: fields.SignatureBits = 0
    use_pss: fields.UsePss = False
    key_usage: fields.KeyUsages = []

    def identity(self, ctx: Context, common_name: str = "") -> tuple[x509.Name, list[Extension]]:
        """Return the subject and the alternative names; a `common_name` overrides the field."""
        names = names_in(self, common_name)
        names.add_fields(self, ctx.warn)
        names.check_form()
        subject = names.subject(organization_parts(self))
        return subject, names.alternatives(subject)


@common("common_name", "key_name", "key_type")
class GenerateCsr(AuthorityFields):
    """The fields of an intermediate's signing request."""

    key_type: fields.KeyType = "rsa"
    key_bits: fields.KeyBits = 0
    key_name: fields.KeyName = ""
    key_ref: fields.KeyRef = DEFAULT
    managed_key_name: ManagedKey = ""
    managed_key_id: ManagedKey = ""
    external_key_ref: fields.ExternalKeyRef = ""
    add_basic_constraints: Annotated[bool, Meta(description="Request `CA:TRUE`, as Active Directory requires.")] = False
    ttl: Annotated[Seconds, ignored("the signer chooses the validity")] = 0
    not_before_duration: Annotated[Seconds, ignored("the signer chooses the validity")] = 0
    not_before: Annotated[str, ignored("the signer chooses the validity")] = ""
    not_after: Annotated[str, ignored("the signer chooses the validity")] = ""


class ConstrainedFields(AuthorityFields):
    """The fields of an authority's certificate."""

    not_before_duration: fields.Backdating = 30
    ext_key_usage: fields.Purposes = []
    ext_key_usage_oids: fields.PurposeOids = []
    max_path_length: Annotated[
        int, Meta(description="Levels of authorities below this one; -1: as many as its issuer allows.")
    ] = -1
    permitted_dns_domains: Annotated[Strings, Meta(description="Name constraint: the only allowed domains.")] = []
    excluded_dns_domains: Annotated[Strings, Meta(description="Name constraint: forbidden domains.")] = []
    permitted_ip_ranges: Annotated[Strings, Meta(description="Name constraint: the only allowed address ranges.")] = []
    excluded_ip_ranges: Annotated[Strings, Meta(description="Name constraint: forbidden address ranges.")] = []
    permitted_email_addresses: Annotated[Strings, Meta(description="Name constraint: the only allowed mailboxes.")] = []
    excluded_email_addresses: Annotated[Strings, Meta(description="Name constraint: forbidden mailboxes.")] = []
    permitted_uri_domains: Annotated[Strings, Meta(description="Name constraint: the only allowed hosts of URIs.")] = []
    excluded_uri_domains: Annotated[Strings, Meta(description="Name constraint: forbidden hosts of URIs.")] = []

    def as_role(self) -> Role:
        """Return these fields as a `Role`.

        An authority is issued without a role. But it shares code with leaf certificates, which takes its settings from one.
        """
        return Role(
            key_type="any",
            not_before_duration=self.not_before_duration,
            signature_bits=self.signature_bits,
            use_pss=self.use_pss,
        )

    def ca_extensions(self, ctx: Context, path_length: int, more_usages: Iterable[str] = ()) -> list[Extension]:
        """Return the extensions that make a certificate an authority, and limit it.

        Args:
            path_length: the levels of authorities that may follow below this one; negative for any number.
            more_usages: key usages in addition to those of the request.
        """
        for warning in extensions.usage_warnings(self.key_usage, self.ext_key_usage):
            ctx.warn(warning)
        found = [
            *extensions.key_usage(["CertSign", "CRLSign", *self.key_usage, *more_usages]),
            *extensions.purposes(self.ext_key_usage, self.ext_key_usage_oids),
            extension(
                x509.BasicConstraints(ca=True, path_length=None if path_length < 0 else path_length), is_critical=True
            ),
        ]
        permitted = _subtrees(
            self.permitted_dns_domains,
            self.permitted_ip_ranges,
            self.permitted_email_addresses,
            self.permitted_uri_domains,
        )
        excluded = _subtrees(
            self.excluded_dns_domains, self.excluded_ip_ranges, self.excluded_email_addresses, self.excluded_uri_domains
        )
        if permitted or excluded:
            found.append(extension(x509.NameConstraints(permitted or None, excluded or None), is_critical=True))
        return found


@common("common_name", "issuer_name", "ttl", "key_type")
class GenerateRoot(ConstrainedFields):
    """The fields of a new root."""

    issuer_name: fields.IssuerName = ""
    key_type: fields.KeyType = "rsa"
    key_bits: fields.KeyBits = 0
    key_name: fields.KeyName = ""
    key_ref: fields.KeyRef = DEFAULT
    managed_key_name: ManagedKey = ""
    managed_key_id: ManagedKey = ""
    external_key_ref: fields.ExternalKeyRef = ""


@common("csr", "common_name", "ttl")
class SignIntermediate(ConstrainedFields):
    csr: fields.Csr = ""
    issuer_ref: Annotated[fields.IssuerRef, in_path("issuer_ref")] = DEFAULT
    issuer_name: Annotated[String, ignored("the certificate becomes an issuer only by an import")] = ""
    use_csr_values: Annotated[bool, Meta(description="Take the subject and the extensions from the CSR.")] = False
    skid: Annotated[String, Meta(description="The subject key identifier in hexadecimal; computed by default.")] = ""
    enforce_leaf_not_after_behavior: Annotated[
        bool,
        Meta(description="Apply the issuer's `leaf_not_after_behavior` if this certificate would outlive the issuer."),
    ] = False


def _subtrees(domains: list[str], ranges: list[str], emails: list[str], uris: list[str]) -> list[x509.GeneralName]:
    """Return the entries of a name constraint, which RFC 5280 calls subtrees."""
    if any("*" in domain for domain in domains):
        raise InvalidRequest("invalid name constraint: omit the wildcard; a domain includes its subdomains")
    try:
        return [
            *map(x509.DNSName, domains),
            *(x509.IPAddress(ip_network(each, strict=False)) for each in ranges),
            *map(x509.RFC822Name, emails),
            *map(x509.UniformResourceIdentifier, uris),
        ]
    except ValueError as error:
        raise InvalidRequest(f"invalid name constraint: {error}") from None
