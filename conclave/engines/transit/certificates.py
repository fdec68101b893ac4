"""Certificates for signing keys: a signing request (RFC 2986) goes to an authority, and its chain is stored with the key.

The client takes the request to the authority, and brings the chain back. It may send a *template*: another signing request,
whose subject and extensions are copied.
"""

from typing import Annotated, Any, Final

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec import Meta, Struct

from conclave.engines.transit import batches, keyset
from conclave.engines.transit.keyset import Key
from conclave.engines.transit.primitives import EXTERNAL, HASHES
from conclave.sdk import MULTILINE, Context, Engine, InvalidRequest, Later, MountContext, Response, Step, operation
from conclave.sdk.formats import pem
from conclave.sdk.x509 import LIBRARY_ERRORS, Certificate, Request, read_certificates

PEM_CHARACTERS_MAX: Final = 64 << 10
"""The longest template or chain; a certificate of ML-DSA takes 10 KB."""
TEMPLATE_MICROSECONDS: Final = 1000
"""Estimated time for reading a template."""
_HASH_NAMES: Final = {"ecdsa-p384": "sha2-384", "ecdsa-p521": "sha2-512"}


class SigningRequest(Struct):
    """The content of a signing request."""

    csr: Annotated[
        str,
        Meta(description="A request in PEM whose subject and extensions are copied.", max_length=PEM_CHARACTERS_MAX),
        MULTILINE,
    ] = ""
    version: Annotated[int, Meta(description="The version of the key; 0 for the latest.")] = 0


class Chain(Struct):
    """The certificates of a key."""

    certificate_chain: Annotated[
        str, Meta(description="The key's certificate, then its issuers; PEM.", max_length=PEM_CHARACTERS_MAX), MULTILINE
    ]
    version: Annotated[int, Meta(description="The version of the key; 0 for the latest.")] = 0


class CertificateOperations(Engine):
    """The part of transit that requests and stores certificates."""

    type = "transit-certificates"

    # This stores nothing. With `writes=False`, it need not run on the leader.
    @operation("keys/{name}/csr", update=SigningRequest, writes=False)
    def signing_request(self, ctx: Context, name: str, body: SigningRequest) -> Response | Later:
        """Return a certificate signing request for a key."""
        key = _certifiable(ctx, name)
        private = key.private_key(key.version_for(body.version, "signing"))
        algorithm: Any = None  # Ed25519 and ML-DSA take no hash algorithm.
        if key.type.startswith(("rsa-", "ecdsa-")):
            algorithm = HASHES[_HASH_NAMES.get(key.type, "sha2-256")]

        def signed() -> dict[str, Any]:
            try:
                request = _builder(body.csr).sign(private, algorithm)
            except (*LIBRARY_ERRORS, NotImplementedError) as error:
                raise InvalidRequest(f"could not create the csr: {error}") from None
            return {"csr": request.public_bytes(Encoding.PEM).decode(), "name": name, "type": key.type}

        # By the estimated time, `run_one` signs either at once or in a thread.
        return batches.run_one(ctx, signed, microseconds=TEMPLATE_MICROSECONDS + key.kind.private_microseconds)

    @operation("keys/{name}/set-certificate", update=Chain)
    async def set_certificate(self, ctx: Context, name: str, body: Chain) -> Step:
        """Store the certificate chain of a key's version."""
        _certifiable(ctx, name)  # This fails early. `store` reads the key again, because it may change meanwhile.
        chain, certified_key = await ctx.in_thread(lambda: _checked_chain(body.certificate_chain))

        def store(step: MountContext) -> Response:
            key = _certifiable(step, name)
            number = body.version or key.latest_version
            version = key.versions.get(number)
            if version is None:
                raise InvalidRequest("no such key version")
            if version.public != certified_key:
                raise InvalidRequest("leaf certificate public key does not match the key version selected")
            key = key.with_changed(number, msgspec.structs.replace(version, certificate_chain=chain))
            keyset.save(step, key)
            return Response({"certificate_chain": chain, "name": name, "type": key.type})

        return store


def _certifiable(ctx: Context, name: str) -> Key:
    key = keyset.usable(ctx, name, missing=f"key with provided name '{name}' not found")
    if not key.kind.signs:
        raise InvalidRequest(f"key type '{key.type}' does not support signing")
    if key.kind is EXTERNAL:
        raise InvalidRequest("certificates are not supported for keys of type external-key")
    if key.is_derived:
        raise InvalidRequest("operation not supported for keys with derivation enabled")
    return key


def _builder(template_text: str) -> x509.CertificateSigningRequestBuilder:
    if not template_text:
        return x509.CertificateSigningRequestBuilder(x509.Name([]))
    template = Request(pem.der_of(pem.signing_request(template_text.encode(), "csr")))
    return x509.CertificateSigningRequestBuilder(template.subject, template.extensions_to_copy())


def _checked_chain(text: str) -> tuple[str, object]:
    """Return a chain as clean PEM, and the public key of its first certificate."""
    try:
        chain = pem.certificates(text.encode(), "certificate_chain")
        certificates = read_certificates(chain.encode(), "certificate_chain")
        if not all(map(_is_authority, certificates[1:])):
            raise InvalidRequest("only the first certificate of the chain may be a leaf certificate")
        return chain, certificates[0].public_key()
    except LIBRARY_ERRORS as error:
        raise InvalidRequest(f"could not parse a certificate in the certificate chain: {error}") from None


def _is_authority(certificate: Certificate) -> bool:
    return any(isinstance(each.value, x509.BasicConstraints) and each.value.ca for each in certificate.extensions)
