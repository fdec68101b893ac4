"""The paths of ACME (RFC 8555), the protocol by which clients prove control of their names, and order certificates for them.

A *directory* is one set of ACME's paths. Its prefix selects the role and the issuer of the certificates (`directory.py`):

    acme/    roles/ROLE/acme/    issuer/ISSUER/acme/    issuer/ISSUER/roles/ROLE/acme/

Each path of the protocol exists under all four prefixes, so a handler's `issuer_ref` and `role` may be empty. Clients send
no token. They sign their requests, each with a nonce from an earlier response (`exchange.py`). Only the leader has the
nonces, so it serves all paths of the protocol except `directory`.

Source: Vault's API page "PKI secrets engine".
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from conclave.engines.pki.acme import accounts, bindings, certificates, cleanup, directory, exchange, orders, settings
from conclave.engines.pki.acme.challenges import validation
from conclave.engines.pki.acme.jws import Signed
from conclave.engines.pki.acme.management import ManagementOperations
from conclave.engines.pki.acme.problems import Problem
from conclave.engines.pki.acme.records import BINDINGS
from conclave.sdk import Context, JobResult, Later, MountContext, Page, Response, Step, hints, list_names, operation

TASK_PREFIX: Final = "acme/"
BODY_BYTES_MAX: Final = 64 * 1024
"""Enough for a signing request with the most and longest names, encoded twice."""
DIRECTORIES: Final = tuple(
    directory.path_of(issuer, role) for issuer in ("", "{issuer_ref}") for role in ("", "{role}")
)


def _in_directories[Handler: Callable[..., Any]](name: str, **declaration: Any) -> Callable[[Handler], Handler]:
    def declare(handler: Handler) -> Handler:
        for prefix in DIRECTORIES:
            operation(prefix + name, **declaration)(handler)
        return handler

    return declare


def _signed[Handler: Callable[..., Any]](name: str, storage_bound: str = "") -> Callable[[Handler], Handler]:
    """Declare a signed request in all four directories.

    It needs no token, so `storage_bound` states in words what such a request can add to storage. A *group* in these texts is
    one of the three groups of accounts, each with its own limits (`limits.py`).
    """
    return _in_directories(
        name, update=Signed, authenticated=False, body_bytes_max=BODY_BYTES_MAX, storage_bound=storage_bound
    )


class AcmeOperations(ManagementOperations):
    """The part of pki that speaks ACME."""

    @operation("config/acme", read=True)
    def read_acme_config(self, ctx: Context) -> Response:
        """Return the settings of ACME."""
        return settings.shown(ctx)

    @operation("config/acme", update=settings.WriteSettings)
    def write_acme_config(self, ctx: Context, body: settings.WriteSettings) -> Response:
        """Change the settings of ACME."""
        settings.change(ctx, body)
        return settings.shown(ctx)

    @_in_directories("new-eab", update=True)
    @hints(title="Create an ACME account binding")
    def create_binding(self, ctx: Context, issuer_ref: str = "", role: str = "") -> Response:
        """Create an external account binding: a key that registers one ACME account in this directory."""
        return bindings.create(ctx, directory.path_of(issuer_ref, role))

    @operation("eab", list=Page)
    @hints(title="ACME account bindings")
    def list_bindings(self, ctx: Context, body: Page) -> Response | Later:
        """List the unused external account bindings."""
        return list_names(ctx.storage, BINDINGS, body, lambda ids: bindings.listed(ctx, ids))

    @operation("eab/{key_id}", delete=True)
    def delete_binding(self, ctx: Context, key_id: str) -> Response:
        """Delete an unused external account binding."""
        if not ctx.storage.delete(BINDINGS + key_id):
            ctx.warn(f"No key id found with id: {key_id}")
        return Response()

    @_in_directories("directory", read=True, authenticated=False)
    def acme_directory(self, ctx: Context, issuer_ref: str = "", role: str = "") -> Response:
        """Return the URLs of an ACME directory."""
        return _within(ctx, issuer_ref, role, lambda found: exchange.respond(found.document()))

    @_in_directories("new-nonce", read=True, writes=True, authenticated=False)
    def acme_nonce(self, ctx: MountContext, issuer_ref: str = "", role: str = "") -> Response:
        """Return a nonce for an ACME request; also serves HEAD."""
        # `writes=True` sends this read to the leader. HEAD gets the status 200, and GET gets 204 (RFC 8555, section 7.2).
        empty = Response(raw=b"", status=200 if ctx.request.query.get("method") == "HEAD" else 204)
        return _within(ctx, issuer_ref, role, lambda found: exchange.with_nonce(ctx, found, empty))

    @_signed("new-account", "an account, within the share of its group")
    def acme_register(self, ctx: MountContext, body: Signed, issuer_ref: str = "", role: str = "") -> Response:
        """Create an ACME account, or find it by its key."""
        return _serve(ctx, issuer_ref, role, body, accounts.register)

    @_signed("account/{kid}", "a change of the signing account")
    def acme_account(self, ctx: MountContext, body: Signed, kid: str, issuer_ref: str = "", role: str = "") -> Response:
        """Read, change or deactivate an ACME account."""
        return _serve(ctx, issuer_ref, role, body, lambda call: accounts.update(call, kid))

    @_signed("key-change", "a change of the signing account")
    def acme_key_change(self, ctx: MountContext, body: Signed, issuer_ref: str = "", role: str = "") -> Response:
        """Replace the key of an ACME account."""
        return _serve(ctx, issuer_ref, role, body, accounts.change_key)

    @_signed("new-order", "an order, within the share of its group")
    def acme_new_order(self, ctx: MountContext, body: Signed, issuer_ref: str = "", role: str = "") -> Response:
        """Order a certificate."""
        return _serve(ctx, issuer_ref, role, body, orders.create)

    @_signed("orders")
    def acme_orders(self, ctx: MountContext, body: Signed, issuer_ref: str = "", role: str = "") -> Response:
        """List the latest orders of an ACME account."""
        return _serve(ctx, issuer_ref, role, body, orders.listed)

    @_signed("order/{order_id}")
    def acme_order(
        self, ctx: MountContext, body: Signed, order_id: str, issuer_ref: str = "", role: str = ""
    ) -> Response:
        """Return an order."""
        return _serve(ctx, issuer_ref, role, body, lambda call: orders.shown(call, orders.owned(call, order_id)))

    @_signed("authorization/{auth_id}", "a change of an order of the signing account")
    def acme_authorization(
        self, ctx: MountContext, body: Signed, auth_id: str, issuer_ref: str = "", role: str = ""
    ) -> Response:
        """Read or deactivate an authorization."""
        return _serve(ctx, issuer_ref, role, body, lambda call: orders.authorization(call, auth_id))

    @_signed("challenge/{auth_id}/{challenge_type}", "a waiting challenge, within the queues of its group")
    def acme_challenge(
        self, ctx: MountContext, body: Signed, auth_id: str, challenge_type: str, issuer_ref: str = "", role: str = ""
    ) -> Response:
        """Read a challenge (`http-01`, `dns-01` or `tls-alpn-01`), or start its validation."""
        return _serve(ctx, issuer_ref, role, body, lambda call: orders.challenge(call, auth_id, challenge_type))

    @_signed("order/{order_id}/finalize", "one certificate for each order whose names are proved")
    def acme_finalize(
        self, ctx: MountContext, body: Signed, order_id: str, issuer_ref: str = "", role: str = ""
    ) -> Response | Awaitable[Response | Step]:
        """Issue the certificate of an order whose names are proven."""
        finalize = partial(certificates.finalize, order_id=order_id)
        return _within(ctx, issuer_ref, role, lambda found: exchange.serve_slowly(ctx, found, body, finalize))

    @_signed("order/{order_id}/cert")
    def acme_certificate(
        self, ctx: MountContext, body: Signed, order_id: str, issuer_ref: str = "", role: str = ""
    ) -> Response:
        """Return the certificate of an order, with its chain."""
        return _serve(ctx, issuer_ref, role, body, lambda call: certificates.download(call, order_id))

    @_signed("revoke-cert", "one revocation for each certificate")
    def acme_revoke(self, ctx: MountContext, body: Signed, issuer_ref: str = "", role: str = "") -> Response:
        """Revoke a certificate. Sign the request with its key, or as an account that ordered it or proved its names."""
        return _serve(ctx, issuer_ref, role, body, certificates.revoke)


def _serve(ctx: MountContext, issuer_ref: str, role: str, body: Signed, handler: exchange.Responder) -> Response:
    """Verify a signed request in its directory, and let `handler` respond to it."""
    return _within(ctx, issuer_ref, role, lambda found: exchange.serve(ctx, found, body, handler))


def _within[T](ctx: Context, issuer_ref: str, role: str, respond: Callable[[directory.Directory], T]) -> T | Response:
    """Call `respond` with the request's directory; return ACME's error response if that does not exist, or is closed."""
    try:
        found = directory.find(ctx, issuer_ref, role)
    except Problem as problem:
        return exchange.rejection(problem)
    return respond(found)


def run_task(ctx: MountContext, task: str) -> JobResult:
    """Run a task whose name begins with `TASK_PREFIX`."""
    if task.startswith(validation.TASK):
        return validation.run(ctx, task)
    if task.startswith(cleanup.ACCOUNT_TASK):
        cleanup.cancel_remaining(ctx, task.removeprefix(cleanup.ACCOUNT_TASK))
    else:
        cleanup.expire(ctx, task.removeprefix(cleanup.TASK))
    return None
