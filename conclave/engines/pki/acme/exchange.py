"""One exchange with an ACME client: the checks of a signed request, and the headers of its response.

A request is a JWS. Its header has either the signer's public key (`jwk`), or the URL of the signer's account (`kid`). A
handler gets a request only after its URL, nonce, signature and account are verified. A `Directory` is the set of ACME URLs
for one role and issuer (`directory.py`), and a `Problem` is an ACME error.

Source: RFC 8555, section 6.
"""

from collections.abc import Awaitable, Callable
from typing import NamedTuple

import msgspec

from conclave.engines.pki.acme import jws, records
from conclave.engines.pki.acme.directory import Directory
from conclave.engines.pki.acme.nonces import Nonces
from conclave.engines.pki.acme.problems import Problem
from conclave.engines.pki.acme.records import Account, Status
from conclave.sdk import MountContext, Response, Step
from conclave.sdk.formats import NANOSECONDS, rfc3339


class Call(NamedTuple):
    """A verified request. `signer` is None if it contains its key instead of the URL of an account."""

    ctx: MountContext
    directory: Directory
    message: jws.Message
    key: jws.Key
    signer: Account | None

    @property
    def account(self) -> Account:
        """The account that has signed; raises a `Problem` if there is none."""
        if self.signer is None:
            raise Problem("malformed", "cannot process request without a 'kid'")
        return self.signer


type Responder = Callable[[Call], Response]


def serve(ctx: MountContext, directory: Directory, sent: jws.Signed, respond: Responder) -> Response:
    """Verify a signed request, and return its response or its problem, with a new nonce."""
    return _completed(ctx, directory, lambda: respond(_verified(ctx, directory, sent)))


async def serve_slowly(
    ctx: MountContext, directory: Directory, sent: jws.Signed, prepare: Callable[[Call], Awaitable[Responder]]
) -> Response | Step:
    """Like `serve`, for a request with slow work, which `prepare` does in a thread.

    `prepare` returns the function that responds. That function runs in a later atomic step, which this one returns. Other
    requests may have changed the account in between, so the step checks it again, but not the nonce, which is used up.
    """
    try:
        call = _verified(ctx, directory, sent)
        respond = await prepare(call)
    except Problem as problem:
        return with_nonce(ctx, directory, rejection(problem))

    def last_step(latest: MountContext) -> Response:
        return _completed(latest, directory, lambda: respond(_authenticated(latest, directory, call.message)))

    return last_step


def _completed(ctx: MountContext, directory: Directory, respond: Callable[[], Response]) -> Response:
    try:
        response = respond()
    except Problem as problem:
        response = rejection(problem)
    return with_nonce(ctx, directory, response)


def _verified(ctx: MountContext, directory: Directory, sent: jws.Signed) -> Call:
    requested_url = directory.url(ctx.request.path.removeprefix(ctx.mount.path + directory.path))
    message = jws.parse(sent, requested_url)
    Nonces.of(ctx).redeem(message.header.nonce)
    return _authenticated(ctx, directory, message)


def _authenticated(ctx: MountContext, directory: Directory, message: jws.Message) -> Call:
    if message.header.jwk is not None:
        key = jws.Key.of(message.header.jwk)
        message.verify(key)
        return Call(ctx, directory, message, key, signer=None)
    # Only the end of the account's URL counts, so that accounts outlive a change of the cluster's address.
    account_id = message.header.kid.rpartition("/")[2]
    account = records.find(ctx.storage, records.ACCOUNTS, account_id, Account)
    if account is None or account.directory != directory.path:
        raise Problem("accountDoesNotExist", "the account does not exist in this directory")
    message.verify(account.key)
    check_usable(account, directory)
    return Call(ctx, directory, message, account.key, account)


def check_usable(account: Account, directory: Directory) -> None:
    """Reject an account that is revoked or deactivated, or that lacks a required external account binding (EAB)."""
    if account.status is not Status.VALID:
        raise Problem("unauthorized", f"the account is {account.status}")
    if directory.settings.eab_policy == "always-required" and not account.binding_id:
        raise Problem("externalAccountRequired", "register a new account with an external account binding")


def with_nonce(ctx: MountContext, directory: Directory, response: Response) -> Response:
    """Add a new nonce and the link to the directory to a response."""
    links = filter(None, (response.headers.get("Link"), f'<{directory.url("directory")}>;rel="index"'))
    response.headers = {**response.headers, "Link": ", ".join(links), "Replay-Nonce": Nonces.of(ctx).issue()}
    return response


def respond(document: object, *, status: int = 200, location: str = "") -> Response:
    """Return a JSON document without Vault's envelope."""
    return Response(
        raw=msgspec.json.encode(document),
        status=status,
        content_type="application/json" if status < 400 else "application/problem+json",
        headers={"Location": location} if location else {},
    )


def rejection(problem: Problem) -> Response:
    """Return the response for a problem."""
    response = respond(problem.document(), status=problem.status, location=problem.location)
    if problem.retry_seconds:
        response.headers = {**response.headers, "Retry-After": str(problem.retry_seconds)}
    return response


def timestamp(time_ns: int) -> str:
    """Format a time in whole seconds."""
    return rfc3339(time_ns - time_ns % NANOSECONDS)
