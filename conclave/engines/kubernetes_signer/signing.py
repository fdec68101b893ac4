"""The route `sign`: checks the claims of one Kubernetes service account token (a JWT), and returns their signature.

It writes nothing, so every node and worker serves it.

The audit log must show which token was requested. So the response, and also a denial, has fields that describe the token, and
these are audited in clear. The claims' text and the signature are hashed as usual, so the log never contains a token.
"""

from typing import Annotated, Any, Final

import jwt  # noqa: F401  (the SDK imports it lazily, but workers need it at their first request)
from msgspec import Meta, Struct

from conclave.engines.kubernetes_signer.claims import CLAIMS_CHARACTERS_MAX, Claims, check_claims, read_claims
from conclave.engines.kubernetes_signer.config import configured
from conclave.engines.kubernetes_signer.keyring import stored_keyring
from conclave.engines.kubernetes_signer.rules import check_rules, stored_rules
from conclave.sdk import Context, Engine, InvalidRequest, Response, operation
from conclave.sdk.formats import NANOSECONDS, rfc3339

_OF_WEBHOOKS: Final = ("validating_webhook", "mutating_webhook", "api_groups")
"""The fields that describe a token for an admission webhook. Few tokens have them, so a response omits the empty ones."""
_AUDITED: Final = ("subject", "audiences", "pod", "node", "secret", "token_id", "key_id", "reason", *_OF_WEBHOOKS)


class Sign(Struct):
    """The token to sign."""

    claims: Annotated[
        str, Meta(description="Required. The token's claims as JSON, in URL-safe Base64 without padding.")
    ] = ""


class SignOperations(Engine):
    """The part of the signer that signs."""

    @operation("sign", update=Sign, writes=False, audited_in_clear=_AUDITED, body_bytes_max=2 * CLAIMS_CHARACTERS_MAX)
    def sign(self, ctx: Context, body: Sign) -> Response:
        """Sign claims that the rules allow. Join the returned `header`, the claims and `signature` with dots."""
        described: dict[str, Any] = {}
        try:
            claims = read_claims(body.claims)
            described = _described(claims)
            _check(ctx, claims)
        except InvalidRequest as denial:
            denial.data = described | {"reason": denial.messages[0]}
            raise
        key = stored_keyring(ctx.storage).signer(ctx.now_ns)
        signature = key.pair.signature(f"{key.header}.{body.claims}".encode())
        return Response(described | {"header": key.header, "signature": signature, "key_id": key.public.key_id})


def _check(ctx: Context, claims: Claims) -> None:
    if ctx.request.wrap_ttl_seconds:
        raise InvalidRequest("a signature cannot be wrapped, because its audit record would not describe the token")
    config = configured(ctx.storage)
    check_claims(claims, config.issuer, ctx.wall_ns // NANOSECONDS)
    check_rules(stored_rules(ctx.storage), claims, config.max_token_ttl_seconds)


def _described(claims: Claims) -> dict[str, Any]:
    bound = claims.kubernetes
    webhook_values = (  # in the order of `_OF_WEBHOOKS`
        bound.validatingwebhookconfiguration.name,
        bound.mutatingwebhookconfiguration.name,
        bound.attestations.api_groups,
    )
    return {
        "subject": claims.sub,
        "audiences": claims.audiences,
        "ttl": claims.ttl_seconds,
        "expiration_time": rfc3339(claims.exp * NANOSECONDS),
        "pod": claims.kubernetes.pod.name,
        "node": claims.kubernetes.node.name,
        "secret": claims.kubernetes.secret.name,
        "token_id": claims.jti,
        **{name: value for name, value in zip(_OF_WEBHOOKS, webhook_values, strict=True) if value},
    }
