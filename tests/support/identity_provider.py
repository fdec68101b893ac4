"""An identity provider for tests: keys, signed tokens, and a login page that asks nobody for a password."""

import base64
import hashlib
import itertools
import json
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa
from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature

from tests.support.fakes import START_NS
from tests.support.outside import Asked, HttpResponse

PrivateKey = rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey

NOW = START_NS // 1_000_000_000
"""The time of a vault in memory, in seconds."""
RSA = rsa.generate_private_key(65537, 2048)
OTHER_RSA = rsa.generate_private_key(65537, 2048)
CURVE = ec.generate_private_key(ec.SECP256R1())
EDWARDS = ed25519.Ed25519PrivateKey.generate()


def packed(content: bytes) -> str:
    return base64.urlsafe_b64encode(content).decode().rstrip("=")


def pem(key: PrivateKey) -> str:
    """Return the public key."""
    kind = serialization.PublicFormat.SubjectPublicKeyInfo
    return key.public_key().public_bytes(serialization.Encoding.PEM, kind).decode()


def algorithm_of(key: PrivateKey) -> str:
    if isinstance(key, rsa.RSAPrivateKey):
        return "RS256"
    return "EdDSA" if isinstance(key, ed25519.Ed25519PrivateKey) else f"ES{min(key.key_size, 512)}"


def signature(key: PrivateKey, algorithm: str, content: bytes) -> bytes:
    if isinstance(key, ed25519.Ed25519PrivateKey):
        return key.sign(content)
    hashed = {"256": hashes.SHA256(), "384": hashes.SHA384(), "512": hashes.SHA512()}[algorithm[2:]]
    if isinstance(key, ec.EllipticCurvePrivateKey):
        size = (key.key_size + 7) // 8
        return b"".join(each.to_bytes(size) for each in decode_dss_signature(key.sign(content, ec.ECDSA(hashed))))
    if algorithm.startswith("PS"):
        return key.sign(content, padding.PSS(padding.MGF1(hashed), hashed.digest_size), hashed)
    return key.sign(content, padding.PKCS1v15(), hashed)


def sign(claims: dict[str, Any], key: PrivateKey, kid: str = "", algorithm: str = "", **header: Any) -> str:
    """Return a token with these claims as they are."""
    algorithm = algorithm or algorithm_of(key)
    head = {"alg": algorithm} | ({"kid": kid} if kid else {}) | header
    text = f"{packed(json.dumps(head).encode())}.{packed(json.dumps(claims).encode())}"
    return f"{text}.{packed(signature(key, algorithm, text.encode()))}"


def in_key_set(key: PrivateKey, kid: str) -> dict[str, Any]:
    """Return the public key as a key set has it."""
    public = key.public_key()
    if isinstance(public, ed25519.Ed25519PublicKey):
        return {"kty": "OKP", "crv": "Ed25519", "kid": kid, "x": packed(public.public_bytes_raw())}
    if isinstance(public, rsa.RSAPublicKey):
        modulus = public.public_numbers().n
        return {
            "kty": "RSA",
            "kid": kid,
            "use": "sig",
            "n": packed(modulus.to_bytes(public.key_size // 8)),
            "e": "AQAB",
        }
    point, size = public.public_numbers(), (public.key_size + 7) // 8
    x, y = packed(point.x.to_bytes(size)), packed(point.y.to_bytes(size))
    return {"kty": "EC", "crv": f"P-{public.key_size}", "kid": kid, "x": x, "y": y}


class IdentityProvider:
    """What the provider knows, and what it answers through `tests.support.outside`.

    Attributes:
        address: where it is; a test sets it once the server runs.
        seconds: the time.
        keys: what it publishes, by key id; the first signs.
        user: who is logged in at its page.
        forger: who signs in its place.
        lies: claims of the ID token that are not as they should be.
        more: answers instead of the usual ones, by path.
        discovered: further fields of its discovery document.
        broken: what it answers instead of everything else.
    """

    def __init__(self, seconds: int = NOW) -> None:
        self.address = ""
        self.seconds = seconds
        self.keys: dict[str, PrivateKey] = {"one": RSA}
        self.user: dict[str, Any] = {"sub": "alice", "email": "alice@corp.example"}
        self.forger: PrivateKey | None = None
        self.lies: dict[str, Any] = {}
        self.broken: HttpResponse | None = None
        self.more: dict[str, HttpResponse] = {}
        self.discovered: dict[str, str] = {}
        self._numbers = itertools.count()
        self._codes: dict[str, dict[str, str]] = {}

    def token(self, key: PrivateKey | None = None, kid: str = "", **claims: Any) -> str:
        """Return a token of alice for `app`, which is good for half an hour; a claim that is None is left out."""
        usual = {"iss": self.address, "sub": "alice", "aud": "app", "iat": self.seconds - 5, "exp": self.seconds + 1800}
        named = {name: value for name, value in (usual | claims).items() if value is not None}
        kid = kid or next(iter(self.keys))
        return sign(named, key or self.forger or self.keys[kid], kid)

    def respond(self, asked: Asked) -> HttpResponse:
        if self.broken is not None:
            return self.broken
        if asked.path in self.more:
            return self.more[asked.path]
        if asked.path == "/.well-known/openid-configuration":
            names = ("authorization", "token", "userinfo")
            endpoints = {f"{name}_endpoint": f"{self.address}/{name}" for name in names}
            return 200, {"issuer": self.address, "jwks_uri": f"{self.address}/keys", **endpoints, **self.discovered}
        if asked.path == "/keys":
            return 200, {"keys": [in_key_set(key, kid) for kid, key in self.keys.items()]}
        if asked.path == "/token":
            return self._exchange(asked)
        if asked.path == "/userinfo" and asked.headers["authorization"] == "Bearer access":
            return 200, self.user | {"team": "blue"}
        return 404, {"error": "not_found"}

    def visit(self, page: str) -> dict[str, str]:
        """Return the fields with which a browser comes back from the login page."""
        query = dict(parse_qsl(urlsplit(page).query))
        if query["response_type"] == "id_token":
            return {
                "id_token": self.token(**{**self.user, "nonce": query["nonce"], **self.lies}),
                "state": query["state"],
            }
        code = f"code-{next(self._numbers)}"
        self._codes[code] = query
        return {"code": code, "state": query["state"]}

    def _exchange(self, asked: Asked) -> HttpResponse:
        form = dict(parse_qsl(asked.body))
        begun = self._codes.pop(form["code"], None)
        challenge = packed(hashlib.sha256(form["code_verifier"].encode()).digest())
        if asked.basic_login != ("app", "app-secret"):
            return 401, {"error": "invalid_client"}
        if begun is None or begun["code_challenge"] != challenge or begun["redirect_uri"] != form["redirect_uri"]:
            return 400, {"error": "invalid_grant"}
        id_token = self.token(**{**self.user, "nonce": begun["nonce"], **self.lies})
        return 200, {"access_token": "access", "token_type": "Bearer", "id_token": id_token}
