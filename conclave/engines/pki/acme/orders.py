"""Orders, their authorizations and their challenges, as clients see them (RFC 8555, sections 7.4 and 7.5).

An *order* asks for a certificate for some *identifiers*: names and addresses. It has an *authorization* for each of them,
called `proof` in the code. The client proves its control of the identifier by one *challenge* of its choice, such as
`http-01`. `Authorization.challenge` is the kind that it has chosen, and empty until then. `challenges/` validates it.

An account sees only its own orders. Authorizations are stored within their order, so the id of one is "ORDER_ID-POSITION".
Each handler gets a `Call`: a request whose signature is verified (`exchange.py`).
"""

from typing import Any, Final

from msgspec import Struct

from conclave.engines.pki.acme import authority, cleanup, jws, records, strangers
from conclave.engines.pki.acme.challenges import validation
from conclave.engines.pki.acme.exchange import Call, respond, timestamp
from conclave.engines.pki.acme.identifiers import Identifier, canonical
from conclave.engines.pki.acme.problems import Problem, missing, reported_as
from conclave.engines.pki.acme.records import ORDERS, Authorization, Order, Status
from conclave.sdk import Response
from conclave.sdk.crypto import new_uuid
from conclave.sdk.formats import NANOSECONDS

IDENTIFIERS_MAX: Final = 100
"""Names and addresses in one order, as at Let's Encrypt."""
LIFETIME_SECONDS: Final = 24 * 3600
"""Time to prove the names and to finalize."""
RECENT_MAX: Final = 50
"""An account lists only this many of its latest orders, because listing takes a read for each."""


class _NewOrder(Struct, rename="camel"):
    identifiers: list[Identifier]
    not_before: str | None = None
    not_after: str | None = None


class _Update(Struct):
    status: str | None = None


def create(call: Call) -> Response:
    """Create an order for names that the directory's role allows."""
    ctx = call.ctx
    account = call.account
    authorizations = [Authorization(each, token=jws.encode(ctx.random(32))) for each in _identifiers(call)]
    order = Order(new_uuid(ctx.random), account.id, ctx.now_ns + LIFETIME_SECONDS * NANOSECONDS, authorizations)
    account = strangers.admit_order(ctx, account, order)  # This counts the order, and raises if a limit is reached.
    account.order_count += 1
    account.recent_orders = [*account.recent_orders, order.id][-RECENT_MAX:]
    account.save(ctx.storage)
    order.save(ctx.storage)
    ctx.storage.put(order.unfinished_path, b"")  # an index of the account's orders without a certificate
    ctx.schedule(cleanup.TASK + order.id, order.expires_ns)
    return shown(call, order, status=201)


def _identifiers(call: Call) -> list[Identifier]:
    requested = call.message.read(_NewOrder)
    if requested.not_before or requested.not_after:
        raise Problem("malformed", "notBefore and notAfter are not supported; the role decides the lifetime")
    if not 1 <= len(requested.identifiers) <= IDENTIFIERS_MAX:
        raise Problem("malformed", f"an order needs 1 to {IDENTIFIERS_MAX} identifiers")
    identifiers = list(dict.fromkeys(map(canonical, requested.identifiers)))
    with reported_as("rejectedIdentifier", "the server will not issue certificates for the identifier: "):
        authority.check_names(call.ctx, call.directory.policy, identifiers)
    return identifiers


def owned(call: Call, order_id: str) -> Order:
    """Return an order of the signing account.

    Raises:
        Problem: it has no such order.
    """
    account = call.account
    order = records.find(call.ctx.storage, ORDERS, order_id, Order)
    if order is None or order.account_id != account.id:
        raise missing("the order")
    return order


def listed(call: Call) -> Response:
    """Return the URLs of the latest orders, without failed ones."""
    usable = (
        order for order in call.account.orders(call.ctx.storage) if order.status(call.ctx.now_ns) is not Status.INVALID
    )
    return respond({"orders": [call.directory.url(f"order/{order.id}") for order in usable]})


def shown(call: Call, order: Order, *, status: int = 200) -> Response:
    """Return an order as a response."""
    url = call.directory.url(f"order/{order.id}")
    document: dict[str, Any] = {
        "status": order.status(call.ctx.now_ns),
        "expires": timestamp(call.ctx.to_wall(order.expires_ns)),
        "identifiers": order.identifiers,
        "authorizations": [call.directory.url(f"authorization/{each}") for each in _authorization_ids(order)],
        "finalize": f"{url}/finalize",
    }
    if order.serial:
        document["certificate"] = f"{url}/cert"
    errors = [each.error for each in order.authorizations if each.error and each.status is Status.INVALID]
    if errors:
        document["error"] = Problem(*errors[0]).document()
    return respond(document, status=status, location=url)


def authorization(call: Call, auth_id: str) -> Response:
    """Return an authorization, after deactivating it on request."""
    order, position = _locate(call, auth_id)
    proof = order.authorizations[position]
    if call.message.read(_Update).status == Status.DEACTIVATED:
        if order.status_of(proof, call.ctx.now_ns) in (Status.INVALID, Status.EXPIRED):
            raise Problem("malformed", "only a pending or valid authorization can be deactivated")
        proof.status = Status.DEACTIVATED
        order.save(call.ctx.storage)
    # The client can choose among all kinds of challenges. After a result, only the chosen kind is shown.
    is_decided = proof.status in (Status.VALID, Status.INVALID)
    kinds = (proof.challenge,) if is_decided else proof.identifier.challenges
    document = {
        "status": order.status_of(proof, call.ctx.now_ns),
        "expires": timestamp(call.ctx.to_wall(order.expires_ns)),
        "identifier": Identifier(proof.identifier.type, proof.identifier.host),
        "challenges": [_challenge(call, auth_id, proof, kind) for kind in kinds],
    }
    if proof.identifier.is_wildcard:
        return respond({**document, "wildcard": True})
    return respond(document)


def challenge(call: Call, auth_id: str, kind: str) -> Response:
    """Return a challenge. A request with a payload starts its validation."""
    order, position = _locate(call, auth_id)
    proof = order.authorizations[position]
    if kind not in proof.identifier.challenges:
        raise missing("the challenge")
    if call.message.payload and proof.challenge != kind:  # A repeated request for the chosen kind starts nothing.
        call.message.read(dict[str, Any])  # Rejects a payload that is not a JSON object.
        if (status := order.status_of(proof, call.ctx.now_ns)) is not Status.PENDING:
            raise Problem("malformed", f"the authorization is {status}")
        if proof.challenge:
            raise Problem("malformed", f"the challenge {proof.challenge} of this authorization is already in progress")
        validation.enqueue(call.ctx, call.account, order.id, position)
        proof.challenge = kind
        order.save(call.ctx.storage)
    response = respond(_challenge(call, auth_id, proof, kind))
    response.headers = {"Link": f'<{call.directory.url(f"authorization/{auth_id}")}>;rel="up"'}
    return response


def _authorization_ids(order: Order) -> list[str]:
    return [f"{order.id}-{position}" for position in range(len(order.authorizations))]


def _locate(call: Call, auth_id: str) -> tuple[Order, int]:
    order = owned(call, auth_id.rpartition("-")[0])
    ids = _authorization_ids(order)
    if auth_id not in ids:
        raise missing("the authorization")
    return order, ids.index(auth_id)


def _challenge(call: Call, auth_id: str, proof: Authorization, kind: str) -> dict[str, Any]:
    document = {"type": kind, "url": call.directory.url(f"challenge/{auth_id}/{kind}"), "token": proof.token}
    if kind != proof.challenge:
        return {**document, "status": Status.PENDING}
    if proof.validated_ns:
        return {**document, "status": Status.VALID, "validated": timestamp(proof.validated_ns)}
    status = Status.PROCESSING if proof.status is Status.PENDING else Status.INVALID
    if proof.error is None:
        return {**document, "status": status}
    return {**document, "status": status, "error": Problem(*proof.error).document()}
