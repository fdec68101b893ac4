"""OCSP: asks responders whether a client's certificate is revoked.

An answer counts if it is about this certificate, is current, and is signed by the issuer, by a certificate in the role's
`ocsp_ca_certificates`, or by a responder that one of these has certified for OCSP. It is cached until its `nextUpdate`.
Addresses come from the role, or from a certificate that the role already trusts.

Source: RFC 6960, sections 3.2 and 4.2.2.2, and appendix A.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Sequence
from contextlib import suppress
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

from conclave.core.errors import Unavailable
from conclave.core.http_calls import CALL_SECONDS_MAX, HttpClients
from conclave.methods.cert.certificates import UNREADABLE, extension, has_issued, read_bundle
from conclave.methods.cert.roles import RESPONDERS_MAX, Role

Status = Literal["good", "revoked", "unknown", "unavailable"]

ANSWER_BYTES_MAX: Final = 32 * 1024
RETRY_SECONDS: Final = 0.1
CLOCK_TOLERANCE: Final = timedelta(minutes=5)
"""How far a responder's clock may be ahead."""
_STATUS: Final[dict[ocsp.OCSPCertStatus, Status]] = {
    ocsp.OCSPCertStatus.GOOD: "good",
    ocsp.OCSPCertStatus.REVOKED: "revoked",
    ocsp.OCSPCertStatus.UNKNOWN: "unknown",
}


class CacheSettings(Struct, frozen=True):
    """The number of cached answers."""

    size: int


class _Question(NamedTuple):
    request: ocsp.OCSPRequest
    signers: Sequence[x509.Certificate]
    role: Role
    now: datetime


class _Answer(NamedTuple):
    status: Status
    cached_until: datetime


class Responders:
    """Connections to responders, and their cached answers."""

    def __init__(self, settings: CacheSettings) -> None:
        self._size = settings.size
        self._clients = HttpClients()
        self._answers: OrderedDict[x509.Certificate, tuple[Role, _Answer]] = OrderedDict()

    def cached(self, role: Role, certificate: x509.Certificate, now: datetime) -> Status | None:
        """Return a status that is still current, and was obtained with the same settings."""
        if certificate not in self._answers:
            return None
        asked_for, answer = self._answers[certificate]
        return answer.status if asked_for == role and now < answer.cached_until else None

    async def ask(self, role: Role, certificates: Sequence[x509.Certificate], now: datetime) -> Status:
        """Return the status of the first certificate. Its issuer is among the others, or in the role.

        Raises:
            Unavailable: no responder gives a valid answer.
        """
        own, extra = certificates[0], read_bundle(role.ocsp_ca_certificates)
        candidates = (*read_bundle(role.certificate), *extra, *certificates)
        issuer = next((each for each in candidates if has_issued(each, own)), None)
        addresses = role.ocsp_servers_override or _addresses_in(own)
        if issuer is None:
            raise Unavailable("the certificate's issuer is unknown: add it to ocsp_ca_certificates")
        if not addresses:
            raise Unavailable("the certificate names no OCSP responder: set ocsp_servers_override")
        name_hash = hashes.SHA1()  # noqa: S303  # It only names the issuer, and many responders support no other.
        request = ocsp.OCSPRequestBuilder().add_certificate(own, issuer, name_hash).build()
        answer = await self._decide(addresses, _Question(request, (issuer, *extra), role, now))
        if answer.status != "unknown":
            self._answers[own] = role, answer
            if len(self._answers) > self._size:
                self._answers.popitem(last=False)
        return answer.status

    async def aclose(self) -> None:
        """Close the connections."""
        await self._clients.aclose()

    async def _decide(self, addresses: Sequence[str], question: _Question) -> _Answer:
        """Ask the responders in order. "revoked" overrides "good", which overrides "unknown"."""
        answers: dict[Status, _Answer] = {}
        failures = []
        for address in addresses:
            try:
                async with asyncio.timeout(CALL_SECONDS_MAX / len(addresses)):
                    answer = await self._with_retries(address, question)
            except (TimeoutError, Unavailable) as error:
                failures.append(str(error) or f"{address} does not answer in time")
                continue
            if answer.status == "revoked" or (answer.status == "good" and not question.role.ocsp_query_all_servers):
                return answer
            answers[answer.status] = answer
        if not answers:
            raise Unavailable(*failures)
        return answers.get("good") or answers["unknown"]

    async def _with_retries(self, address: str, question: _Question) -> _Answer:
        for _ in range(question.role.ocsp_max_retries):
            with suppress(Unavailable):
                return await self._once(address, question)
            await asyncio.sleep(RETRY_SECONDS)
        return await self._once(address, question)

    async def _once(self, address: str, question: _Question) -> _Answer:
        content, headers = question.request.public_bytes(Encoding.DER), {"Content-Type": "application/ocsp-request"}
        reply = await self._clients.call("POST", address.strip(), value=content, headers=headers)
        if not reply.is_success:
            raise Unavailable(f"{address}: {reply.status} {reply.reason}")
        try:
            return _verified(reply.body, question)
        except UNREADABLE as error:
            raise Unavailable(f"{address}: invalid OCSP answer: {str(error)[:200]}") from None


def _addresses_in(certificate: x509.Certificate) -> list[str]:
    return [
        each.access_location.value
        for each in extension(certificate, x509.AuthorityInformationAccess) or ()
        if each.access_method == AuthorityInformationAccessOID.OCSP
        and isinstance(each.access_location, x509.UniformResourceIdentifier)
    ][:RESPONDERS_MAX]


def _verified(content: bytes, question: _Question) -> _Answer:
    """Return a responder's answer, or raise one of `UNREADABLE` with the reason."""
    if len(content) > ANSWER_BYTES_MAX:
        raise ValueError(f"it has more than {ANSWER_BYTES_MAX} bytes")
    response, now = ocsp.load_der_ocsp_response(content), question.now
    if response.response_status is not ocsp.OCSPResponseStatus.SUCCESSFUL:
        raise ValueError(f"its status is {response.response_status.name}")
    delegates = [each for each in response.certificates if _is_delegate(each, question)]
    if not any(_has_signed(signer, response) for signer in (*question.signers, *delegates)):
        raise ValueError("its signer is not trusted")
    single = next((each for each in response.responses if _subject_of(each) == _subject_of(question.request)), None)
    if single is None:
        raise ValueError("it is about another certificate")
    issued, expires = single.this_update_utc, single.next_update_utc
    if issued > now + CLOCK_TOLERANCE or (expires is not None and expires < now):
        raise ValueError("it is not current")
    left_seconds = ((expires or now) - now).total_seconds()
    if question.role.ocsp_this_update_max_age:
        left_seconds = min(left_seconds, question.role.ocsp_this_update_max_age - (now - issued).total_seconds())
        if left_seconds < 0:
            raise ValueError("it is older than ocsp_this_update_max_age")
    return _Answer(_STATUS[single.certificate_status], now + timedelta(seconds=left_seconds))


def _subject_of(message: ocsp.OCSPRequest | ocsp.OCSPSingleResponse) -> tuple[int, bytes, bytes]:
    return message.serial_number, message.issuer_name_hash, message.issuer_key_hash


def _is_delegate(certificate: x509.Certificate, question: _Question) -> bool:
    return (
        ExtendedKeyUsageOID.OCSP_SIGNING in (extension(certificate, x509.ExtendedKeyUsage) or ())
        and certificate.not_valid_before_utc <= question.now <= certificate.not_valid_after_utc
        and any(has_issued(signer, certificate) for signer in question.signers)
    )


def _has_signed(signer: x509.Certificate, response: ocsp.OCSPResponse) -> bool:
    key, algorithm = signer.public_key(), response.signature_hash_algorithm
    signed = response.signature, response.tbs_response_bytes
    try:
        if isinstance(key, ed25519.Ed25519PublicKey):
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
