"""Reads and checks the claims of a service account's token (a JWT), before the engine signs them. Pure.

kube-apiserver writes the claims, and the plugin `conclave kubernetes signer` sends them here. They are not trusted, because
somebody may have stolen the token with which that plugin calls this engine.

The engine checks the parsed claims against its rules (`rules.py`), but signs the caller's text. So every verifier must find
the same claims in that text. Parsers differ: Go's ignore the case of names and merge repeated objects, others keep the first
or the last value. With `sub` twice, the rules could see one account, and a verifier another. So only the form that
kube-apiserver writes is accepted: known names, each of them once, whole numbers, and no `null`.

Source: Kubernetes' pkg/serviceaccount/claims.go, and its page "Managing service accounts".
"""

import json
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta, Struct, field

from conclave.sdk import InvalidRequest
from conclave.sdk.formats import base64_text
from conclave.sdk.key_pairs import url_base64

CLAIMS_CHARACTERS_MAX: Final = 16 * 1024
"""The longest claims in Base64; those of a pod have about 700 characters."""
AUDIENCES_MAX: Final = 32
CLOCK_SECONDS: Final = 60
"""How far the API server's clock may be ahead. Kubernetes has the same tolerance for expired tokens."""
_QUOTED_CHARACTERS_MAX: Final = 200

type _Time = Annotated[int, Meta(ge=1, le=2**37)]
type _Text = Annotated[str, Meta(max_length=253)]
type _Name = Annotated[str, Meta(max_length=253, pattern=r"\A[a-z0-9][a-z0-9.-]*\Z")]
type _Audience = Annotated[str, Meta(max_length=1024)]


class _Strict(Struct, frozen=True, forbid_unknown_fields=True):
    """An object without further members. Those could be claims that some verifier trusts, such as `groups`."""


class _Account(_Strict, frozen=True):
    name: _Name
    uid: _Text = ""


class _BoundObject(_Strict, frozen=True):
    name: _Text = ""
    uid: _Text = ""


class _Attestations(_Strict, frozen=True):
    api_groups: list[_Text] = field(default_factory=list, name="admissionReviewAPIGroups")


class _Kubernetes(_Strict, frozen=True):
    namespace: _Name
    serviceaccount: _Account
    pod: _BoundObject = _BoundObject()
    node: _BoundObject = _BoundObject()
    secret: _BoundObject = _BoundObject()
    validatingwebhookconfiguration: _BoundObject = _BoundObject()
    mutatingwebhookconfiguration: _BoundObject = _BoundObject()
    attestations: _Attestations = _Attestations()
    warnafter: _Time = 0


class Claims(_Strict, frozen=True):
    """The claims of a *bound* token, which has an audience and an expiry.

    Kubernetes' older tokens, which it stores in Secrets, never expire. Their claims are rejected.
    """

    iss: str
    sub: Annotated[str, Meta(max_length=1024)]
    # Kubernetes takes a token without an audience as one for the API server.
    aud: _Audience | Annotated[list[_Audience], Meta(min_length=1, max_length=AUDIENCES_MAX)]
    iat: _Time
    exp: _Time
    kubernetes: _Kubernetes = field(name="kubernetes.io")
    nbf: _Time = 0
    jti: _Text = ""

    @property
    def audiences(self) -> list[str]:
        """The audiences, whether the claim is a string or a list."""
        return [self.aud] if isinstance(self.aud, str) else self.aud

    @property
    def ttl_seconds(self) -> int:
        """The lifetime. After `check_claims`, the token expires within this time plus `CLOCK_SECONDS`."""
        return self.exp - self.iat

    @property
    def account(self) -> str:
        """The service account, as NAMESPACE/NAME."""
        return f"{self.kubernetes.namespace}/{self.kubernetes.serviceaccount.name}"


_DECODER: Final = msgspec.json.Decoder(Claims)


def read_claims(text: str) -> Claims:
    """Return the claims in the second part of a token.

    Raises:
        InvalidRequest: they do not have the form that kube-apiserver writes.
    """
    content = _decoded(text)
    try:
        claims = _DECODER.decode(content)
    except msgspec.ValidationError as error:
        raise InvalidRequest(f"the claims are not those of a service account's token: {quoted(str(error))}") from None
    except msgspec.DecodeError, UnicodeDecodeError:
        raise InvalidRequest("the claims are not valid JSON") from None
    _REPEAT_FINDER.decode(content.decode())  # This raises `InvalidRequest` for a repeated name.
    return claims


def check_claims(claims: Claims, issuer: str, now_seconds: int) -> None:
    """Check what every token needs: the issuer, one and the same account in all claims, and times that begin now.

    Raises:
        InvalidRequest: the claims fail a check.
    """
    if claims.iss != issuer:
        raise InvalidRequest(f"the token's issuer is {quoted(claims.iss)}, but the signer's is {quoted(issuer)}")
    if claims.sub != f"system:serviceaccount:{claims.kubernetes.namespace}:{claims.kubernetes.serviceaccount.name}":
        raise InvalidRequest(f"the token's subject {quoted(claims.sub)} is not its service account {claims.account}")
    ahead_seconds = max(claims.iat, claims.nbf) - now_seconds
    if ahead_seconds > CLOCK_SECONDS:
        raise InvalidRequest(f"the token begins {ahead_seconds}s in the future; check the API server's clock")
    if claims.exp <= max(now_seconds, claims.iat, claims.nbf):
        raise InvalidRequest("the token expires before it can be used; check the API server's clock")


def quoted(text: str) -> str:
    """Return a client's text for a message: in quotes, on one line, and shortened."""
    return json.dumps(text if len(text) <= _QUOTED_CHARACTERS_MAX else text[:_QUOTED_CHARACTERS_MAX] + "...")


def _decoded(text: str) -> bytes:
    if not text:
        raise InvalidRequest("missing claims")
    if len(text) > CLAIMS_CHARACTERS_MAX:
        raise InvalidRequest(f"the claims have more than {CLAIMS_CHARACTERS_MAX} characters")
    try:
        content = base64_text.decode_url(text)
    except ValueError:
        content = b""  # The comparison below then fails.
    # Decoders differ in which other spellings they accept, so the text must be exactly the encoding of its content.
    if url_base64(content) != text:
        raise InvalidRequest("the claims must be in URL-safe Base64, without padding and spaces")
    return content


def _reject_repeats(members: list[tuple[str, Any]]) -> None:
    names = [name for name, _ in members]
    if len(set(names)) < len(names):
        most_frequent = max(set(names), key=names.count)
        raise InvalidRequest(f"the claims have {quoted(most_frequent)} more than once")


_REPEAT_FINDER: Final = json.JSONDecoder(object_pairs_hook=_reject_repeats)
"""msgspec keeps the last of repeated members, and does not report them."""
