"""The certificates of ACME orders: finalization, download and revocation (RFC 8555, sections 7.4 and 7.6).

An order is *ready* once the client has proved all its names. The client then *finalizes* it by sending a certificate request
(CSR). With the certificate, the order is *valid*.

Each handler gets a `Call`, a request whose signature is verified (`exchange.py`), and rejects it by raising a `Problem`.
`reported_as` turns an `InvalidRequest` of the engine's ordinary code into a `Problem` of the given kind.
"""

from typing import Final

from msgspec import Struct

from conclave.engines.pki.acme import authority, cleanup, jws, limits, orders
from conclave.engines.pki.acme.exchange import Call, Responder
from conclave.engines.pki.acme.identifiers import read_request
from conclave.engines.pki.acme.problems import Problem, missing, reported_as
from conclave.engines.pki.acme.records import ORDERS, SERIALS, Order, Status
from conclave.engines.pki.encoding.extensions import for_key
from conclave.engines.pki.encoding.formats import serial_text, written_der
from conclave.engines.pki.issuance import leaves
from conclave.engines.pki.issuance.drafts import Issued
from conclave.engines.pki.issuance.roles import REPORTED_ROLES
from conclave.engines.pki.operations import revocation
from conclave.engines.pki.store.catalog import catalog_of
from conclave.engines.pki.store.inventory import REVOCATIONS, find_certificate
from conclave.sdk import HolderFailed, InvalidRequest, Response
from conclave.sdk.x509 import LIBRARY_ERRORS, Certificate

SIGNING_RETRY_SECONDS: Final = 10
"""The advice to a client while an external key cannot sign. Its order stays ready."""


class _Finalization(Struct):
    csr: str


class _Revocation(Struct):
    certificate: str
    reason: int | None = None


async def finalize(call: Call, order_id: str) -> Responder:
    """Sign the certificate of a ready order; return the step that stores it."""
    identifiers = _with_status(call, order_id, Status.READY).identifiers
    request = read_request(jws.decode(call.message.read(_Finalization).csr, "csr"), identifiers)
    with reported_as("badCSR"):
        if request.key == call.key.public().key:
            raise Problem("badCSR", "the certificate's key must differ from the account's key")
        draft = authority.draft(call.ctx, call.directory.policy, identifiers, request)
        draft.extensions = for_key(draft.extensions, request.key)  # Rejected here, because a retry would not help.
    try:
        certificate = await draft.sign(call.ctx, request.key)
    except (HolderFailed, InvalidRequest) as error:
        # The message may name the system that holds an external key, or the mount's grant of that key. ACME clients have
        # no token, and must learn neither.
        raise Problem(
            "serverInternal", "the issuer cannot sign at the moment", status=503, retry_seconds=SIGNING_RETRY_SECONDS
        ) from error
    return lambda later: _keep(later, order_id, certificate)


def _keep(call: Call, order_id: str, certificate: Issued) -> Response:
    ctx = call.ctx
    policy = call.directory.policy
    order = _with_status(call, order_id, Status.READY)  # Another request may have finalized it in the meantime.
    with reported_as("malformed"):
        leaves.keep(ctx, catalog_of(ctx.storage), policy.issuer, policy.role, certificate)
    if policy.role_name:
        ctx.note_use(REPORTED_ROLES, policy.role_name)
    order.serial = serial_text(certificate.serial)  # This makes the order valid.
    order.issuer_id = policy.issuer.id
    order.certificate_expires_seconds = certificate.not_after
    order.save(ctx.storage)
    ctx.storage.put(SERIALS + order.serial, order.id.encode())
    # The order is finished. So its names no longer count as open (`limits.py`), and it is not removed at its expiry.
    limits.count(ctx.storage, order.group(call.account), limits.Usage(open_names=-len(order.authorizations)))
    call.account.open_names -= len(order.authorizations)
    call.account.save(ctx.storage)
    ctx.storage.delete(order.unfinished_path)
    ctx.unschedule(cleanup.TASK + order.id)
    return orders.shown(call, order)


def download(call: Call, order_id: str) -> Response:
    """Return the certificate of an order, followed by the chain of its issuer."""
    order = _with_status(call, order_id, Status.VALID)
    catalog = catalog_of(call.ctx.storage)
    stored = find_certificate(call.ctx.storage, order.serial)
    issuer = catalog.find_issuer(order.issuer_id)
    if stored is None or issuer is None:
        raise missing("the certificate or its issuer")
    chain = [written_der(stored.der), *(each.pem for each in catalog.chain(issuer))]
    return Response(raw="\n".join(chain).encode() + b"\n", content_type="application/pem-certificate-chain")


def _with_status(call: Call, order_id: str, needed: Status) -> Order:
    order = orders.owned(call, order_id)
    if (status := order.status(call.ctx.now_ns)) is not needed:
        raise Problem("orderNotReady", f"the order is {status}, and must be {needed}")
    return order


def revoke(call: Call) -> Response:
    """Revoke a stored certificate."""
    requested = call.message.read(_Revocation)
    if requested.reason:
        raise Problem("badRevocationReason", "the CRLs contain no reasons; omit the reason, or use 0 (unspecified)")
    certificate = _stored(call, jws.decode(requested.certificate, "certificate"))
    with reported_as("malformed"):
        if not _may_revoke(call, certificate):
            raise Problem(
                "unauthorized", "this needs the certificate's key, its account, or proof of its names", status=403
            )
        if REVOCATIONS.get(call.ctx.storage, certificate.serial_number) is not None:
            raise Problem("alreadyRevoked", "the certificate is already revoked")
        if revocation.revoke(call.ctx, certificate) is None:
            raise Problem("malformed", "the certificate has expired")
    return Response(raw=b"")


def _stored(call: Call, der: bytes) -> Certificate:
    try:
        certificate = Certificate(der)
    except LIBRARY_ERRORS:
        raise Problem("malformed", "the certificate cannot be parsed; DER is expected") from None
    stored = find_certificate(call.ctx.storage, serial_text(abs(certificate.serial_number)))
    if stored is None or stored.der != der:
        raise missing("the certificate")
    return certificate


def _may_revoke(call: Call, certificate: Certificate) -> bool:
    """Tell whether the signer has the certificate's key, has ordered it, or has valid proofs of all its names."""
    if call.signer is None:  # The request is signed with a bare key, not by an account.
        return bool(certificate.public_key() == call.key.public().key)
    storage = call.ctx.storage
    now_ns = call.ctx.now_ns
    order_id = storage.get(SERIALS + serial_text(certificate.serial_number))
    if order_id is None:
        return False
    issuing_order = storage.get(ORDERS + order_id.decode(), Order)
    if issuing_order is None:
        return False
    if issuing_order.account_id == call.signer.id:
        return True
    proven_identifiers = {
        authorization.identifier
        for order in call.signer.orders(storage)
        for authorization in order.authorizations
        if order.status_of(authorization, now_ns) is Status.VALID
    }
    return proven_identifiers.issuperset(issuing_order.identifiers)
