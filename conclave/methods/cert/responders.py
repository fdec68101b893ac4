"""OCSP: checks with responders whether a client's certificate is revoked.

A response counts if it is about this certificate, is current, and is signed by the issuer, by a certificate in the role's
`ocsp_ca_certificates`, or by a responder that one of these has certified for OCSP. It is cached until its `nextUpdate`.
Addresses come from the role, or from a certificate that the role already trusts.

A role *fails open* if it has `ocsp_fail_open`: it admits a client without the status "good", but only if no responder can be
reached, or the responders do not know the certificate. An invalid response is not such an outage, and a revocation counts
however old it is. `method.py` makes that decision, from the status or the error that this module gives it.

Source: RFC 6960, sections 3.2 and 4.2.2.2, and appendix A.
"""

import hashlib
from collections import OrderedDict
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Final, Literal, NamedTuple

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509 import ocsp
from cryptography.x509.oid import AuthorityInformationAccessOID, ExtendedKeyUsageOID
from msgspec import Struct

from conclave.methods.cert.certificates import UNREADABLE, extension, read_bundle
from conclave.methods.cert.roles import RESPONDERS_MAX, Role, ocsp_authorities, ocsp_servers
from conclave.sdk import Unavailable
from conclave.sdk.connectors.deadlines import seconds_left, within
from conclave.sdk.connectors.failover import in_turn
from conclave.sdk.connectors.http_client import HttpClients, NotSent, Reply
from conclave.sdk.connectors.retries import Backoff, attempts_for, retry_after
from conclave.sdk.formats import shown_address
from conclave.sdk.x509 import Certificate, MlDsaPublicKey

Status = Literal["good", "revoked", "unknown"]

RESPONSE_BYTES_MAX: Final = 32 * 1024
FAIL_OPEN_SECONDS: Final = 10.0
"""How long a role that fails open waits for its responders. Its clients must be admitted before they give up."""
CLOCK_TOLERANCE: Final = timedelta(minutes=5)
"""How far a responder's clock may be ahead."""
_STATUS: Final[dict[ocsp.OCSPCertStatus, Status]] = {
    ocsp.OCSPCertStatus.GOOD: "good",
    ocsp.OCSPCertStatus.REVOKED: "revoked",
    ocsp.OCSPCertStatus.UNKNOWN: "unknown",
}


class Unverifiable(Unavailable):
    """There is no status, and not because of an outage: a response is invalid, or no request can be built."""


class CacheSettings(Struct, frozen=True):
    """The number of cached responses."""

    size: int


class _Query(NamedTuple):
    request: ocsp.OCSPRequest
    signers: Sequence[Certificate]  # trusted to sign the response: the issuer, and the role's `ocsp_ca_certificates`
    role: Role
    now: datetime


class _Response(NamedTuple):
    status: Status
    cached_until: datetime


class _Cached(NamedTuple):
    role: Role  # whose settings the response was obtained with
    response: _Response


class _Attempts(NamedTuple):
    """The result of asking one responder: its response, or else the failure of each attempt."""

    response: _Response | None
    failures: Sequence[Unavailable] = ()


class Responders:
    """Connections to responders, and their cached responses."""

    def __init__(self, settings: CacheSettings) -> None:
        self._size = settings.size
        self._clients = HttpClients()
        self._responses: OrderedDict[Certificate, _Cached] = OrderedDict()

    def cached(self, role: Role, certificate: Certificate, now: datetime) -> Status | None:
        """Return a status that is still current, and was obtained with the same settings."""
        if certificate not in self._responses:
            return None
        cached_role, response = self._responses[certificate]
        return response.status if cached_role == role and now < response.cached_until else None

    def was_revoked(self, certificate: Certificate) -> bool:
        """Whether the last response, current or not, calls a certificate revoked."""
        return certificate in self._responses and self._responses[certificate].response.status == "revoked"

    async def query(self, role: Role, certificates: Sequence[Certificate], now: datetime) -> Status:
        """Return the status of the first certificate. Its issuer is among the others, or in the role.

        Raises:
            Unverifiable: a response is invalid, or the issuer or the responders are unknown.
            Unavailable: no responder can be reached.
        """
        certificate = certificates[0]
        extra = read_bundle(ocsp_authorities(role))
        candidates = (*read_bundle(role.certificate), *extra, *certificates)
        issuer = next((each for each in candidates if certificate.is_issued_by(each)), None)
        addresses = ocsp_servers(role) or _addresses_in(certificate)
        if issuer is None:
            raise Unverifiable("the certificate's issuer is unknown: add it to ocsp_ca_certificates")
        if not addresses:
            raise Unverifiable("the certificate names no OCSP responder: set ocsp_servers_override")
        # A login may try several roles. If this one rejects the client, the next one needs a part of the request's time.
        with within(FAIL_OPEN_SECONDS if role.ocsp_fail_open else seconds_left() / 2):
            response = await self._decide(addresses, _Query(_request(certificate, issuer), (issuer, *extra), role, now))
        if response.status != "unknown":
            self._responses[certificate] = _Cached(role, response)
            if len(self._responses) > self._size:
                self._responses.popitem(last=False)
        return response.status

    async def aclose(self) -> None:
        """Close the connections."""
        await self._clients.aclose()

    async def _decide(self, addresses: Sequence[str], query: _Query) -> _Response:
        """Query the responders in order, until one says "revoked", or "good" if the role need not ask all of them.

        If their results differ, the first of these counts: "revoked", "good", an invalid response, "unknown", no response.
        """
        responses: dict[Status, _Response] = {}
        failures: list[Unavailable] = []
        for tried, (address, seconds) in enumerate(in_turn(addresses)):
            # After all addresses, `in_turn` yields the slow ones again. That second try is skipped if one has said "good".
            if tried >= len(addresses) and "good" in responses:
                break
            with within(seconds):
                response, new_failures = await self._with_retries(address, query)
            failures += new_failures
            if response is None:
                continue
            if response.status == "revoked" or (response.status == "good" and not query.role.ocsp_query_all_servers):
                return response
            responses[response.status] = response
        if "good" in responses:
            return responses["good"]
        reasons = dict.fromkeys(map(str, failures))  # in order, without repetitions
        if any(isinstance(each, Unverifiable) for each in failures):
            raise Unverifiable(*reasons)
        if not responses:
            raise Unavailable(*reasons)
        return responses["unknown"]

    async def _with_retries(self, address: str, query: _Query) -> _Attempts:
        content = query.request.public_bytes(Encoding.DER)
        headers = {"Content-Type": "application/ocsp-request"}
        backoff = Backoff(attempts_for(query.role.ocsp_max_retries))
        failures: list[Unavailable] = []
        while True:
            reply = None
            try:
                reply = await self._clients.call("POST", address.strip(), value=content, headers=headers)
                return _Attempts(_response_in(reply, address, query))
            except Unavailable as error:
                failures.append(error)
                if isinstance(error, NotSent):  # The responder is unreachable, so the next one is asked at once.
                    return _Attempts(None, failures)
                may_retry = await backoff.pause(retry_after(reply) if reply else 0)
                if not may_retry:
                    return _Attempts(None, failures)


def _response_in(reply: Reply, address: str, query: _Query) -> _Response:
    if not reply.is_success:
        raise Unverifiable(f"{shown_address(address)}: {reply.status} {reply.reason}")
    try:
        return _verified(reply.body, query)
    except UNREADABLE as error:
        raise Unverifiable(f"{shown_address(address)}: invalid OCSP response: {str(error)[:200]}") from None


def _request(certificate: Certificate, issuer: Certificate) -> ocsp.OCSPRequest:
    # A request names the issuer by the hashes of its name and its key. The library gets a certificate's `view`, whose bytes
    # can differ from the original ones (`formats/x509/reader.py`). So a first request only supplies the hash of the key,
    # and the name is hashed here from its original bytes.
    algorithm = hashes.SHA1()  # noqa: S303  # It only names the issuer, and many responders support no other.
    builder = ocsp.OCSPRequestBuilder()
    key_hash = builder.add_certificate(certificate.view, issuer.view, algorithm).build().issuer_key_hash
    name_hash = hashlib.sha1(certificate.issuer_der, usedforsecurity=False).digest()
    builder = ocsp.OCSPRequestBuilder()
    return builder.add_certificate_by_hash(name_hash, key_hash, certificate.serial_number, algorithm).build()


def _addresses_in(certificate: Certificate) -> list[str]:
    addresses = []
    for each in extension(certificate, x509.AuthorityInformationAccess) or ():
        is_responder = each.access_method == AuthorityInformationAccessOID.OCSP
        if is_responder and isinstance(each.access_location, x509.UniformResourceIdentifier):
            addresses.append(each.access_location.value)
    return addresses[:RESPONDERS_MAX]


def _verified(content: bytes, query: _Query) -> _Response:
    """Return a responder's response, or raise one of `UNREADABLE` with the reason."""
    if len(content) > RESPONSE_BYTES_MAX:
        raise ValueError(f"it has more than {RESPONSE_BYTES_MAX} bytes")
    response = ocsp.load_der_ocsp_response(content)
    if response.response_status is not ocsp.OCSPResponseStatus.SUCCESSFUL:
        raise ValueError(f"its status is {response.response_status.name}")
    enclosed = [Certificate(each.public_bytes(Encoding.DER)) for each in response.certificates]
    delegates = [each for each in enclosed if _is_delegate(each, query)]
    if not any(_has_signed(signer, response) for signer in (*query.signers, *delegates)):
        raise ValueError("its signer is not trusted")
    single = next((each for each in response.responses if _subject_of(each) == _subject_of(query.request)), None)
    if single is None:
        raise ValueError("it is about another certificate")
    try:
        return _Response(_STATUS[single.certificate_status], _current_until(single, query))
    except ValueError:  # The response is not current. A revocation counts nevertheless, but the next login asks again.
        if single.certificate_status is ocsp.OCSPCertStatus.REVOKED:
            return _Response("revoked", cached_until=query.now)
        raise


def _current_until(single: ocsp.OCSPSingleResponse, query: _Query) -> datetime:
    """Return until when a response may be cached, or raise `ValueError` if it is not current."""
    issued = single.this_update_utc
    expires = single.next_update_utc
    now = query.now
    if issued > now + CLOCK_TOLERANCE or (expires is not None and expires < now):
        raise ValueError("it is not current")
    remaining_seconds = ((expires or now) - now).total_seconds()
    if query.role.ocsp_this_update_max_age:
        remaining_seconds = min(remaining_seconds, query.role.ocsp_this_update_max_age - (now - issued).total_seconds())
        if remaining_seconds < 0:
            raise ValueError("it is older than ocsp_this_update_max_age")
    return now + timedelta(seconds=remaining_seconds)


def _subject_of(message: ocsp.OCSPRequest | ocsp.OCSPSingleResponse) -> tuple[int, bytes, bytes]:
    return message.serial_number, message.issuer_name_hash, message.issuer_key_hash


def _is_delegate(certificate: Certificate, query: _Query) -> bool:
    """Tell whether a trusted signer has certified this certificate to sign OCSP responses."""
    purposes = extension(certificate, x509.ExtendedKeyUsage) or ()
    if ExtendedKeyUsageOID.OCSP_SIGNING not in purposes:
        return False
    if not certificate.not_valid_before_utc <= query.now <= certificate.not_valid_after_utc:
        return False
    return any(certificate.is_issued_by(signer) for signer in query.signers)


def _has_signed(signer: Certificate, response: ocsp.OCSPResponse) -> bool:
    key = signer.public_key()
    algorithm = response.signature_hash_algorithm
    signed = response.signature, response.tbs_response_bytes
    try:
        if isinstance(key, ed25519.Ed25519PublicKey | MlDsaPublicKey):
            key.verify(*signed)
        elif isinstance(key, rsa.RSAPublicKey) and algorithm is not None:
            key.verify(*signed, padding.PKCS1v15(), algorithm)
        elif isinstance(key, ec.EllipticCurvePublicKey) and algorithm is not None:
            key.verify(*signed, ec.ECDSA(algorithm))
        else:
            return False
    except InvalidSignature:
        return False
    return True
