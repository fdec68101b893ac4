"""The OCSP responder (RFC 6960), for one certificate per request (RFC 5019). Any node responds, without a token.

The issuer itself signs the response. A serial number without a revocation is `good`, because certificates need not be stored.
"""

import hashlib
from base64 import b64decode
from typing import Annotated, Final

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509 import ocsp
from msgspec import Meta, Struct

from conclave.engines.pki.encoding.formats import moment
from conclave.engines.pki.encoding.settings import crl_settings_of
from conclave.engines.pki.store.catalog import DEFAULT, OCSP_SIGNING, Issuer, catalog_of, private_key_of
from conclave.engines.pki.store.inventory import REVOCATIONS
from conclave.sdk import Context, Engine, Later, Response, operation
from conclave.sdk.formats import NANOSECONDS, parse_seconds
from conclave.sdk.x509 import LIBRARY_ERRORS

REQUEST_CHARACTERS_MAX: Final = 2732
"""2 KiB in Base64; a usual request has about 100 bytes."""
NONCE_BYTES_MAX: Final = 128
"""A longer nonce is not repeated in the response; clients send 16 to 32 bytes."""


class OcspRequest(Struct):
    """An OCSP request. The HTTP server puts a body of the type `application/ocsp-request` into this field."""

    request: Annotated[str, Meta(description="The request in Base64; or send DER as `application/ocsp-request`.")] = ""


class OcspOperations(Engine):
    @operation("ocsp", update=OcspRequest, writes=False, authenticated=False)
    def post_ocsp(self, ctx: Context, body: OcspRequest) -> Response | Later:
        """Respond to the OCSP request in the body."""
        return self.get_ocsp(ctx, body.request)

    @operation("ocsp/{request...}", read=True, authenticated=False)
    def get_ocsp(self, ctx: Context, request: str) -> Response | Later:
        """Respond to the OCSP request in the path, which is in Base64."""
        if crl_settings_of(ctx.storage).ocsp_disable:
            return _rejection(ocsp.OCSPResponseStatus.UNAUTHORIZED, 401)
        try:
            requested = _parse(request)
            authority = _authority(ctx, requested)
            signer = _signer(ctx, authority)
            if signer is None:
                return _rejection(ocsp.OCSPResponseStatus.UNAUTHORIZED, 401)
            builder = _status(ctx, requested, authority).responder_id(_naming(signer), signer.certificate.view)
        except (NotImplementedError, *LIBRARY_ERRORS):  # the first: several certificates in one request
            return _rejection(ocsp.OCSPResponseStatus.MALFORMED_REQUEST, 400)
        key = private_key_of(ctx.storage, signer.key_id)

        def sign() -> Response:
            return _response(builder.sign(key, signer.revocation_scheme.hash), 200)

        return sign() if signer.kind.is_quick else ctx.in_thread(sign)


def _parse(text: str) -> ocsp.OCSPRequest:
    if len(text) > REQUEST_CHARACTERS_MAX:
        raise ValueError("the request is too long")
    return ocsp.load_der_ocsp_request(b64decode(text.replace("_", "/").replace("-", "+"), validate=True))


def _authority(ctx: Context, requested: ocsp.OCSPRequest) -> str:
    """Return the authority that a request names; empty if the mount does not have it with its key."""
    for issuer in catalog_of(ctx.storage).issuers.values():
        if not issuer.key_id:
            continue
        name = hashlib.new(requested.hash_algorithm.name, issuer.certificate.subject_der).digest()
        if name == requested.issuer_name_hash and _key_hash(issuer, requested) == requested.issuer_key_hash:
            return issuer.authority
    return ""


def _key_hash(issuer: Issuer, requested: ocsp.OCSPRequest) -> bytes:
    view = issuer.certificate.view
    example = ocsp.OCSPRequestBuilder().add_certificate(view, view, requested.hash_algorithm)
    return example.build().issuer_key_hash


def _signer(ctx: Context, authority: str) -> Issuer | None:
    catalog = catalog_of(ctx.storage)
    if authority:
        return catalog.representative(authority, OCSP_SIGNING)
    default = catalog.find_issuer(DEFAULT)
    return default if default is not None and default.can(OCSP_SIGNING) else None


def _naming(signer: Issuer) -> ocsp.OCSPResponderEncoding:
    """Name the responder by its key if the library could not write the exact bytes of its name."""
    return ocsp.OCSPResponderEncoding.NAME if signer.certificate.is_strict else ocsp.OCSPResponderEncoding.HASH


def _status(ctx: Context, requested: ocsp.OCSPRequest, authority: str) -> ocsp.OCSPResponseBuilder:
    if not 0 <= requested.serial_number < 2**256:
        raise ValueError("the serial number is out of range")
    now, lifetime = ctx.wall_ns // NANOSECONDS, parse_seconds(crl_settings_of(ctx.storage).ocsp_expiry)
    status, revoked_at = ocsp.OCSPCertStatus.GOOD if authority else ocsp.OCSPCertStatus.UNKNOWN, None
    revocation = REVOCATIONS.get(ctx.storage, requested.serial_number)
    if revocation is not None and revocation.authority == authority:
        status, revoked_at = ocsp.OCSPCertStatus.REVOKED, moment(revocation.revoked_ns // NANOSECONDS)
    builder = ocsp.OCSPResponseBuilder().add_response_by_hash(
        requested.issuer_name_hash,
        requested.issuer_key_hash,
        requested.serial_number,
        requested.hash_algorithm,
        status,
        this_update=moment(now),
        next_update=moment(now + lifetime) if lifetime else None,
        revocation_time=revoked_at,
        revocation_reason=None,
    )
    for each in requested.extensions:
        if isinstance(each.value, x509.OCSPNonce) and len(each.value.nonce) <= NONCE_BYTES_MAX:
            builder = builder.add_extension(each.value, critical=False)
    return builder


def _rejection(reason: ocsp.OCSPResponseStatus, status: int) -> Response:
    return _response(ocsp.OCSPResponseBuilder.build_unsuccessful(reason), status)


def _response(response: ocsp.OCSPResponse, status: int) -> Response:
    return Response(raw=response.public_bytes(Encoding.DER), content_type="application/ocsp-response", status=status)
