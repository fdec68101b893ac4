"""Drafts: certificates that have passed all checks and lack only their public key and signature (`tbsCertificate`).

Signing a draft needs no storage, so it can run in a thread, or wait for the holder of an external key.

An external key (`LinkedKey`) stays in an HSM or on another server, its *holder*. `cryptography` cannot wait for a holder.
So it builds an unsigned certificate, whose algorithm is then replaced before the holder signs the bytes.

The name of an imported issuer, or of a certificate for `sign-self-issued`, may not be strict DER. The library cannot write
such a name, so the name's original bytes (`exact_names`) are also put into the encoded certificate before it is signed.
"""

from collections.abc import Iterable, Sequence
from typing import Any, Final

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec import Struct

from conclave.engines.pki.encoding import der
from conclave.engines.pki.encoding.algorithms import PrivateKey, PublicKey, Scheme, kind_of, scheme_for
from conclave.engines.pki.encoding.extensions import Extension, for_key, key_identifier
from conclave.engines.pki.encoding.fields import KEYSTORE_FORMATS, CertificateFields
from conclave.engines.pki.encoding.formats import (
    SigningRequest,
    load_private_key,
    moment,
    serial_text,
    written_der,
    written_key,
)
from conclave.engines.pki.encoding.serials import new_serial
from conclave.engines.pki.encoding.signing import LinkedKey, SigningKey, signature
from conclave.engines.pki.issuance.roles import Role
from conclave.engines.pki.store.catalog import Issuer, catalog_of, locations_of, signing_key_of
from conclave.engines.pki.store.inventory import CERTIFICATES, StoredCertificate
from conclave.sdk import Context, InvalidRequest, MountContext
from conclave.sdk.formats import NANOSECONDS, base64_text, pem
from conclave.sdk.x509 import with_fields, with_members
lazy from conclave.engines.pki.encoding import keystores

_ALGORITHM_FIELD: Final = 2
ISSUER_FIELD: Final = 3
SUBJECT_FIELD: Final = 5
"""Positions in the signed part of a certificate."""


class Issued(Struct, frozen=True):
    """A new certificate. It is encoded once, for both its record and the response."""

    serial: int
    not_before: int  # seconds since 1970
    not_after: int
    der: bytes

    def store(self, ctx: Context, authority: str) -> None:
        """Store it as a certificate of an authority: the issuers with one subject and key (`store/catalog.py`)."""
        record = StoredCertificate(self.not_after, authority, self.der)
        CERTIFICATES.put(ctx.storage, self.serial, record)


class Draft(Struct):
    """The content of a certificate, and the key that will sign it."""

    serial: int
    subject: x509.Name
    validity: tuple[int, int]  # not before, and not after; in seconds since 1970
    extensions: list[Extension]  # of two with the same OID, the later one counts
    issuer_name: x509.Name
    signing_key: SigningKey
    scheme: Scheme
    exact_names: dict[int, bytes] = {}  # names that the library cannot write, by `ISSUER_FIELD` and `SUBJECT_FIELD`

    async def sign(self, ctx: MountContext, key: PublicKey, identifier: Extension | None = None) -> Issued:
        """Return the certificate for a key; `identifier` is its `key_identifier`, if that is known."""
        if not isinstance(self.signing_key, LinkedKey):
            return await ctx.in_thread(lambda: self.sign_at_once(key, identifier))
        unsigned = self._built(key, identifier, private=None).tbs_certificate_bytes
        content = with_members(unsigned, {_ALGORITHM_FIELD: der.algorithm(self.scheme), **self.exact_names})
        signed = der.signed(content, self.scheme, await signature(ctx, self.signing_key, self.scheme, content))
        return Issued(self.serial, *self.validity, signed)

    def sign_at_once(self, key: PublicKey, identifier: Extension | None = None) -> Issued:
        """Like `sign`, for an internal key. The library encodes and signs in one call, which is faster."""
        private = self.signing_key
        assert not isinstance(private, LinkedKey), "a holder must be awaited"
        signed = self._built(key, identifier, private).public_bytes(Encoding.DER)
        if self.exact_names:
            signed = with_fields(signed, self.exact_names, lambda content: self.scheme.sign(private, content))
        return Issued(self.serial, *self.validity, signed)

    def _built(self, key: PublicKey, identifier: Extension | None, private: PrivateKey | None) -> x509.Certificate:
        listed = [identifier or key_identifier(key), *self.extensions]
        not_before, not_after = self.validity
        builder = x509.CertificateBuilder(
            issuer_name=self.issuer_name,
            subject_name=self.subject,
            public_key=key,
            serial_number=self.serial,
            not_valid_before=moment(not_before),
            not_valid_after=moment(not_after),
            extensions=for_key(listed, key),
        )
        try:
            if private is None:
                return builder.create_unsigned()
            return builder.sign(private, self.scheme.hash, rsa_padding=self.scheme.pss)
        except (ValueError, NotImplementedError) as error:  # the library reads some extensions that it cannot write
            raise InvalidRequest(f"unable to create certificate: {error}") from None


def new_draft(
    ctx: Context, issuer: Issuer, role: Role, subject: x509.Name, validity: tuple[int, int], own: Sequence[Extension]
) -> Draft:
    """Return a draft with its own extensions and the issuer's; the role chooses the signature algorithm.

    Raises:
        InvalidRequest: the name constraints of the issuer or its ancestors forbid one of its names.
    """
    catalog_of(ctx.storage).check_constraints(issuer, subject, own)
    urls = locations_of(ctx.storage, issuer.id, issuer.settings)
    _, not_after = validity
    return Draft(
        serial=serial_for(ctx, not_after),
        subject=subject,
        validity=validity,
        extensions=[*own, *issuer.references(urls)],
        issuer_name=issuer.subject,
        signing_key=signing_key_of(ctx.storage, issuer.key_id),
        scheme=scheme_for(issuer.kind, role.signature_bits, role.use_pss),
        exact_names={} if issuer.certificate.is_strict else {ISSUER_FIELD: issuer.certificate.subject_der},
    )


def copied_extensions(csr: SigningRequest) -> list[Extension]:
    """Return the extensions of a signing request for its certificate; those that were not strict DER are rewritten."""
    try:
        return csr.source.extensions_to_copy()
    except ValueError as error:
        raise InvalidRequest(f"certificate request could not be parsed: {error}") from None


def serial_for(ctx: Context, not_after: int) -> int:
    """Return a new serial number, which starts with the expiry."""
    return new_serial(ctx.random, not_after, ctx.wall_ns // NANOSECONDS)


def certificate_data(certificate: Issued, issuer: Issuer, chain: Iterable[Issuer], form: str) -> dict[str, Any]:
    """Return the fields of a response that describe a new certificate; `form` is the request's `format`."""
    issuing, *ca_chain = [written_der(each.der, form) if form == "der" else each.pem for each in (issuer, *chain)]
    own = written_der(certificate.der, form)
    data: dict[str, Any] = {
        "certificate": "\n".join([own, *ca_chain]) if form == "pem_bundle" else own,
        "issuing_ca": issuing,
        "serial_number": serial_text(certificate.serial),
        "expiration": certificate.not_after,
    }
    if ca_chain:
        data["ca_chain"] = ca_chain
    return data


def add_private_key(
    data: dict[str, Any], key: SigningKey, fields: CertificateFields, bundle: str = "certificate"
) -> None:
    """Add a private key to a response; with the format `pem_bundle`, also at the start of the field `bundle`."""
    assert not isinstance(key, LinkedKey), "only a generated key is exported"
    add_written_key(
        data,
        written_key(key, fields.format, fields.private_key_format),
        kind_of(key.public_key()).type,
        fields.format,
        bundle,
    )


def add_written_key(data: dict[str, Any], text: str, key_type: str, form: str, bundle: str = "certificate") -> None:
    """Do the same as `add_private_key` with the result of `written_key`."""
    data["private_key"] = text
    data["private_key_type"] = key_type
    if form == "pem_bundle":
        data[bundle] = f"{text}\n{data[bundle]}"


def add_keystore(ctx: Context, data: dict[str, Any], fields: CertificateFields) -> None:
    """For the format of a key store, replace the response's `certificate` by a file that also has its chain and its key."""
    if fields.format not in KEYSTORE_FORMATS:
        return

    certificates = [pem.der_of(each) for each in (data["certificate"], *data.get("ca_chain", ()))]
    key = b""
    if "private_key" in data:
        key = pem.der_of(written_key(load_private_key(data["private_key"].encode()), "pem", "pkcs8"))
    if fields.format == "jks_bundle":
        alias = fields.jks_private_key_alias or "1"
        now_ms = ctx.wall_ns // 1_000_000
        file = keystores.jks(certificates, key, fields.jks_password, ctx.random, alias=alias, now_ms=now_ms)
    else:
        has_pbmac1 = fields.pkcs12_encoder != "modern2023"
        file = keystores.pkcs12(certificates, key, fields.pkcs12_password, ctx.random, has_pbmac1=has_pbmac1)
    data["certificate"] = base64_text.encode(file)
