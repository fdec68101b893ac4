"""The checks of a login or renewal that need the Kubernetes cluster. They tell a rejection of the client from a failed call.

A client logs in with the token of its service account. In a *review* (TokenReview), the API server says whether that token is
valid. The auth method calls the API server with its *own token*, such as `token_reviewer_jwt`, or else with the client's.
If the API server rejects a call, that raises `InvalidRequest`.
"""

import logging
from collections.abc import Awaitable
from typing import Final

from conclave.methods.kubernetes.accounts import Account, Verdict, account_of, annotations, review, still_exists
from conclave.methods.kubernetes.roles import Role
from conclave.sdk import Context, InvalidRequest, PermissionDenied, Unavailable
from conclave.sdk.auth.provider_health import ProviderHealth
from conclave.sdk.connectors.kubernetes_client import ApiServer
from conclave.sdk.connectors.kubernetes_objects import stored_selector
from conclave.sdk.jwt import Claims

log = logging.getLogger(__name__)

ANNOTATION: Final = "vault.hashicorp.com/alias-metadata-"
"""Prefix of annotations that are copied into the metadata of aliases."""
DENIED: Final = "permission denied"
OTHER_NAMESPACE: Final = "namespace not authorized"
_NO_REVIEWER: Final = f"{DENIED}: without token_reviewer_jwt, a renewal needs the token of the login to be still valid"
_REVIEWS: Final = "API server (TokenReview)"
_OBJECTS: Final = "API server (namespaces and service accounts)"
PROVIDERS: Final = (_REVIEWS, _OBJECTS)
"""The names under which the mount's health shows the two kinds of calls."""


class Reviewer:
    """Checks one client with the API server.

    Its methods raise `PermissionDenied` if the client is rejected, and `Unavailable` if the call to the cluster fails.

    Args:
        ctx: of the request.
        health: records the results.
        has_own_token: whether `server` has the method's token, and not the client's.
    """

    def __init__(self, ctx: Context, server: ApiServer, health: ProviderHealth, *, has_own_token: bool) -> None:
        self._ctx = ctx
        self._server = server
        self._health = health
        self.has_own_token = has_own_token

    async def check(self, role: Role, token: str, claims: Claims, *, is_renewal: bool = False) -> None:
        """Let the cluster review a token, and check the labels of its namespace if the role does not name it.

        Args:
            is_renewal: `token` is that of the original login, and may have expired: operators log in with tokens of ten
                minutes, and then renew for days. It is then enough that its service account and its pod still exist.
        """
        try:
            verdict = await self._watched(_REVIEWS, review(self._server, token, claims, role.audience))
        except InvalidRequest as rejection:
            if self.has_own_token:  # The method's own call was rejected, which says nothing about the client's token.
                raise Unavailable(*rejection.messages) from None
            log.info("a client's token may not request its own review", extra={"reason": str(rejection)})
            raise PermissionDenied(_NO_REVIEWER if is_renewal else DENIED) from None
        if verdict is Verdict.EXPIRED and is_renewal:
            try:
                is_valid = await still_exists(self._server, claims, self._ctx.wall_ns / 1e9)
            except InvalidRequest as rejection:
                raise PermissionDenied(f"the token of the login has expired, and {rejection}") from None
        else:
            is_valid = verdict is Verdict.VALID
        if not is_valid:
            raise PermissionDenied(DENIED)
        namespace = account_of(claims).namespace
        if not role.allows_namespace(namespace):
            await self.check_labels(role, namespace)

    async def alias_metadata(self, account: Account) -> dict[str, str]:
        """Return the metadata in the annotations of an account."""
        try:
            found = await self._watched(_OBJECTS, annotations(self._server, account))
        except InvalidRequest as rejection:
            raise PermissionDenied(f"{DENIED}: {rejection}") from None
        return {name.removeprefix(ANNOTATION): value for name, value in found.items() if name.startswith(ANNOTATION)}

    async def check_labels(self, role: Role, namespace: str) -> None:
        """Check the labels of a namespace against the role's selector."""
        try:
            # A role that an older version has stored has only the selector's text.
            selector = role.selector or await stored_selector(self._ctx, role.namespace_selector)
            labels = await self._watched(_OBJECTS, self._server.namespace_labels(namespace))
        except InvalidRequest as rejection:
            raise PermissionDenied(f"{OTHER_NAMESPACE}: {rejection}") from None
        if not selector.matches(labels):
            raise PermissionDenied(OTHER_NAMESPACE)

    async def _watched[T](self, provider: str, call: Awaitable[T]) -> T:
        """Return the result of a call, and record the provider's health.

        A rejection counts as a failure only for the method's own token: any client can send a token without rights.
        `watching` records only `Unavailable`, so such a rejection passes through it as one. The caller still gets the
        original `InvalidRequest`.
        """
        rejection = None
        try:
            with self._health.watching(provider):
                try:
                    return await call
                except InvalidRequest as error:
                    if not self.has_own_token:
                        raise
                    rejection = error
                    raise Unavailable(*error.messages) from None
        except Unavailable as failure:
            raise rejection or failure from None
