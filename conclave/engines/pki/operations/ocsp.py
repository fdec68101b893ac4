"""The OCSP responder (RFC 6960), for one certificate per request (RFC 5019). Any node responds, without a token.

The issuer itself signs the response. A serial number without a revocation is `good`, because certificates need not be stored.

An *authority* is the set of issuers with one subject and key (`store/catalog.py`). Its key may be *external* (`LinkedKey`):
another system, the key's *holder*, keeps it and signs on request. Then only the leader responds, from its cache if it can.
"""

from base64 import b64decode
from contextlib import suppress
from typing import Annotated, Final

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509 import ocsp
from msgspec import Meta, Struct

from conclave.engines.pki.encoding import der
from conclave.engines.pki.encoding.algorithms import Scheme
from conclave.engines.pki.encoding.extensions import Extension, extension
from conclave.engines.pki.encoding.settings import crl_settings_of
from conclave.engines.pki.encoding.signing import LinkedKey, signature
from conclave.engines.pki.store.catalog import DEFAULT, OCSP_SIGNING, Issuer, catalog_of, signing_key_of
from conclave.engines.pki.store.inventory import CERTIFICATES, REVOCATIONS
from conclave.engines.pki.store.ocsp_cache import Answer, OcspCache
from conclave.sdk import Context, Engine, HolderFailed, InvalidRequest, Later, MountContext, Response, operation
from conclave.sdk.formats import NANOSECONDS, parse_seconds
from conclave.sdk.x509 import LIBRARY_ERRORS

REQUEST_CHARACTERS_MAX: Final = 2732
"""2 KiB in Base64; a usual request has about 100 bytes."""
NONCE_BYTES_MAX: Final = 128
"""A longer nonce is not repeated in the response; clients send 16 to 32 bytes."""
FRESH_SECONDS_MAX: Final = 3600
"""After this time, or half of its lifetime, a cached response is served only if no new one can be signed."""


class OcspRequest(Struct):
    """An OCSP request. The HTTP server puts a body of the type `application/ocsp-request` into this field."""

    request: Annotated[str, Meta(description="The request in Base64; or send DER as `application/ocsp-request`.")] = ""


class OcspOperations(Engine):
    # With `writes=False`, this POST is served like a read, by the node that receives it.
    @operation("ocsp", update=OcspRequest, writes=False, authenticated=False)
    def post_ocsp(self, ctx: MountContext, body: OcspRequest) -> Response | Later:
        """Respond to the OCSP request in the body."""
        return self.get_ocsp(ctx, body.request)

    @operation("ocsp/{request...}", read=True, authenticated=False)
    def get_ocsp(self, ctx: MountContext, request: str) -> Response | Later:
        """Respond to the OCSP request in the path, which is in Base64."""
        if crl_settings_of(ctx.storage).ocsp_disable:
            return _rejection(ocsp.OCSPResponseStatus.UNAUTHORIZED, 401)
        try:
            requested = _parse(request)
            authority = _authority(ctx, requested)
            signer = _signer(ctx, authority)
            if signer is None:
                return _rejection(ocsp.OCSPResponseStatus.UNAUTHORIZED, 401)
            draft = _draft(ctx, requested, authority, signer)
        except (NotImplementedError, *LIBRARY_ERRORS):  # Several certificates in a request are not implemented.
            return _rejection(ocsp.OCSPResponseStatus.MALFORMED_REQUEST, 400)
        key = signing_key_of(ctx.storage, signer.key_id)
        if isinstance(key, LinkedKey):
            # On a worker or standby, this call raises an error that passes the request on to the leader. `InvalidRequest`
            # means that the key is gone, or no longer granted to this mount. Cached responses are still valid then.
            with suppress(InvalidRequest):
                ctx.external_key(key.reference)
            serial = requested.serial_number
            record = REVOCATIONS.get(ctx.storage, serial) or CERTIFICATES.get(ctx.storage, serial)
            return _respond_within_budget(
                ctx, key, draft, is_known=record is not None and record.authority == authority
            )

        def sign() -> Response:
            content = draft.content(has_nonce=True)
            scheme = draft.scheme
            return _response(der.ocsp_response(content, scheme, scheme.sign(key, content)))

        return sign() if signer.kind.is_quick else ctx.in_thread(sign)


class _Draft(Struct, frozen=True):
    """A response before it is signed."""

    signer: Issuer
    answer: Answer
    now: int  # seconds of the wall clock
    nonces: list[Extension]  # at most one

    @property
    def scheme(self) -> Scheme:
        return self.signer.revocation_scheme._replace(is_pss=False)  # Go's clients do not read PSS here.

    def content(self, *, has_nonce: bool) -> bytes:
        answer = self.answer
        listed = self.nonces if has_nonce else []
        return der.ocsp_content(self.signer.certificate, answer.status, self.now, answer.lifetime_seconds, listed)


async def _respond_within_budget(ctx: MountContext, key: LinkedKey, draft: _Draft, *, is_known: bool) -> Response:
    """Respond within the budget of an external key. Beyond it, a nonce is ignored (RFC 5019, section 2.2.1).

    Anybody can send requests, and each signature is a call to the key's holder. So the first of these that is possible
    applies: a new response with the request's nonce; a fresh cached response; a new response without a nonce, which is
    cached; an older cached response that is still valid; `tryLater`.

    `is_known` tells whether the mount stores the certificate or its revocation. Such requests have a larger budget, unless
    they want a nonce.
    """
    cache = OcspCache.of(ctx, key.reference)
    answer = draft.answer._replace(is_known=is_known)
    now = draft.now
    # `cache.spend` takes one signature from a budget, and tells whether there was one. `cache.waiting` counts a signature
    # as unfinished, which that budget limits, too.
    if draft.nonces and cache.spend(ctx.now_ns, is_known=False):
        with suppress(HolderFailed, InvalidRequest), cache.waiting(is_known=False):
            return _response(await _signed_by_holder(ctx, key, draft, has_nonce=True))
    else:
        fresh_seconds = min(FRESH_SECONDS_MAX, answer.lifetime_seconds // 2)
        if fresh := cache.get(answer, now, fresh_seconds):
            return _response(fresh)
        if cache.spend(ctx.now_ns, is_known=is_known):
            with suppress(HolderFailed, InvalidRequest), cache.waiting(is_known=is_known):
                signed = await _signed_by_holder(ctx, key, draft, has_nonce=False)
                cache.put(answer, now, signed)
                return _response(signed)
    # The budget is used up, or the holder has not signed. A request calls the holder only once, even if that call was for
    # its nonce. The last argument is the greatest age that is accepted: one second before the response expires.
    valid = cache.get(answer, now, answer.lifetime_seconds - 1)
    return _response(valid) if valid else _rejection(ocsp.OCSPResponseStatus.TRY_LATER, 200)


async def _signed_by_holder(ctx: MountContext, key: LinkedKey, draft: _Draft, *, has_nonce: bool) -> bytes:
    content = draft.content(has_nonce=has_nonce)
    return der.ocsp_response(content, draft.scheme, await signature(ctx, key, draft.scheme, content))


def _parse(text: str) -> ocsp.OCSPRequest:
    if len(text) > REQUEST_CHARACTERS_MAX:
        raise ValueError("the request is too long")
    return ocsp.load_der_ocsp_request(b64decode(text.replace("_", "/").replace("-", "+"), validate=True))


def _authority(ctx: Context, requested: ocsp.OCSPRequest) -> str:
    """Return the authority that a request names; empty if the mount does not have it with its key."""
    algorithm = requested.hash_algorithm
    named = (requested.issuer_name_hash, requested.issuer_key_hash)
    for issuer in catalog_of(ctx.storage).issuers.values():
        if issuer.key_id and issuer.ocsp_hashes(algorithm) == named:
            return issuer.authority
    return ""


def _signer(ctx: Context, authority: str) -> Issuer | None:
    # Without an authority, the default issuer signs the response, whose status is "unknown".
    catalog = catalog_of(ctx.storage)
    if authority:
        return catalog.representative(authority, OCSP_SIGNING)
    default = catalog.find_issuer(DEFAULT)
    return default if default is not None and default.can(OCSP_SIGNING) else None


def _draft(ctx: Context, requested: ocsp.OCSPRequest, authority: str, signer: Issuer) -> _Draft:
    if not 0 <= requested.serial_number < 2**256:
        raise ValueError("the serial number is out of range")
    now = ctx.wall_ns // NANOSECONDS
    lifetime = parse_seconds(crl_settings_of(ctx.storage).ocsp_expiry)
    revocation = REVOCATIONS.get(ctx.storage, requested.serial_number)
    revoked_at = None
    if revocation is not None and revocation.authority == authority:
        revoked_at = revocation.revoked_ns // NANOSECONDS
    status = der.ocsp_status(requested, revoked_at, has_issuer=bool(authority))
    nonces = [
        extension(each.value)
        for each in requested.extensions
        if isinstance(each.value, x509.OCSPNonce) and len(each.value.nonce) <= NONCE_BYTES_MAX
    ]
    return _Draft(signer, Answer(signer.id, status, lifetime), now, nonces)


def _rejection(reason: ocsp.OCSPResponseStatus, status: int) -> Response:
    return _response(ocsp.OCSPResponseBuilder.build_unsuccessful(reason).public_bytes(Encoding.DER), status)


def _response(content: bytes, status: int = 200) -> Response:
    return Response(raw=content, content_type="application/ocsp-response", status=status)
