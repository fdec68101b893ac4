"""The service account in a token's claims, and the review of a token by the cluster.

A *review* is a TokenReview request, which asks Kubernetes' API server whether a token is valid. Both kinds of tokens are
supported. A *bound* token has its account in the nested claim "kubernetes.io", and may be bound to an object such as a pod. A
*legacy* token comes from a secret, has flat claims, and does not expire.

Source: Kubernetes' page "Managing service accounts"; its API reference, TokenReview.
"""

from enum import Enum, auto
from typing import Any, Final
from urllib.parse import quote

from msgspec import Struct

from conclave.sdk import PermissionDenied
from conclave.sdk.connectors.http_client import rejected
from conclave.sdk.connectors.kubernetes_client import ApiServer
from conclave.sdk.jwt import BadToken, Claims, audiences

REVIEWS: Final = "/apis/authentication.k8s.io/v1/tokenreviews"
DELETION_LEEWAY_SECONDS: Final = 60
"""Kubernetes accepts the tokens of an object that is being deleted for so long."""
_LEGACY: Final = "kubernetes.io/serviceaccount/"


class Account(Struct, frozen=True):
    """The service account that a token claims to belong to."""

    namespace: str = ""
    name: str = ""
    uid: str = ""
    secret_name: str = ""

    @property
    def username(self) -> str:
        """The user name of the account in the cluster."""
        return f"system:serviceaccount:{self.namespace}:{self.name}"


def account_of(claims: Claims) -> Account:
    """Return the account in the claims; its fields are empty if there is none."""
    bound = claims.get("kubernetes.io")
    if isinstance(bound, dict):
        account = _part(bound, "serviceaccount")
        secret = _part(bound, "secret")
        return Account(_text(bound, "namespace"), _text(account, "name"), _text(account, "uid"), _text(secret, "name"))
    return Account(
        namespace=_text(claims, _LEGACY + "namespace"),
        name=_text(claims, _LEGACY + "service-account.name"),
        uid=_text(claims, _LEGACY + "service-account.uid"),
        secret_name=_text(claims, _LEGACY + "secret.name"),
    )


def _part(claims: Claims, name: str) -> Claims:
    value = claims.get(name)
    return value if isinstance(value, dict) else {}


def _text(claims: Claims, name: str) -> str:
    value = claims.get(name)
    return value if isinstance(value, str) else ""


class _User(Struct, frozen=True):
    username: str = ""
    uid: str = ""


class _Status(Struct, frozen=True):
    authenticated: bool = False
    user: _User = _User()
    audiences: list[str] = []
    error: str = ""


class _Review(Struct, frozen=True):
    status: _Status


class Verdict(Enum):
    """The result of a review.

    The cluster checks the signature and the audience before the expiry, so an `EXPIRED` token has passed those checks.
    """

    VALID = auto()
    EXPIRED = auto()
    INVALID = auto()


async def review(server: ApiServer, token: str, claims: Claims, audience: str) -> Verdict:
    """Check with the cluster that a token is valid and belongs to the account in its claims.

    Args:
        server: the API server, with the reviewer's token.
        claims: of the token.
        audience: the required audience; empty for that of the token.

    Raises:
        PermissionDenied: the token's audience is malformed.
        InvalidRequest: the API server rejects the request.
        Unavailable: it cannot be reached, or its response is invalid.
    """
    try:
        wanted_audiences = [audience] if audience else audiences(claims)
    except BadToken:
        raise PermissionDenied("permission denied") from None
    spec: dict[str, Any] = {"token": token}
    if wanted_audiences:
        spec["audiences"] = wanted_audiences
    value = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": spec}
    reply = await server.call("POST", REVIEWS, value, is_idempotent=True)
    if not reply.is_success:
        raise rejected(reply, "the TokenReview request failed")
    status = reply.read(_Review).status
    account = account_of(claims)
    is_same_account = (status.user.username, status.user.uid) == (account.username, account.uid)
    has_audience = not wanted_audiences or not set(wanted_audiences).isdisjoint(status.audiences)
    if status.authenticated and is_same_account and has_audience:
        return Verdict.VALID
    return Verdict.EXPIRED if "token has expired" in status.error.lower() else Verdict.INVALID


async def still_exists(server: ApiServer, claims: Claims, now_seconds: float) -> bool:
    """Tell whether the account of an expired token still exists, and its pod if it has one.

    A renewal accepts a token that has expired since the login. But the cluster's review stops at the expiry, so this does
    the remaining checks. A token that is bound to a secret or a node instead of a pod fails. Errors are as for
    `ApiServer.metadata`.
    """
    account = account_of(claims)
    bound = _part(claims, "kubernetes.io")
    objects = [("service account", "serviceaccounts", account.name, account.uid)]
    if pod := _part(bound, "pod"):
        objects.append(("pod", "pods", _text(pod, "name"), _text(pod, "uid")))
    elif "secret" in bound or "node" in bound:
        return False
    for kind, resource, name, uid in objects:
        found = await server.metadata(_path(account, resource, name), kind)
        if found.uid != uid:  # Another object has taken the name.
            return False
        deleted = found.deletion_timestamp
        if deleted and deleted.timestamp() + DELETION_LEEWAY_SECONDS < now_seconds:
            return False
    return True


async def annotations(server: ApiServer, account: Account) -> dict[str, str]:
    """Return the annotations of an account; errors as for `ApiServer.metadata`."""
    return (await server.metadata(_path(account, "serviceaccounts", account.name), "service account")).annotations


def _path(account: Account, resource: str, name: str) -> str:
    return f"/api/v1/namespaces/{quote(account.namespace, safe='')}/{resource}/{quote(name, safe='')}"
