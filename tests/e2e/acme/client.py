"""A small ACME client that shares no code with the server, and lets a test change every part of a request."""

import base64
import json
from collections.abc import Callable, Mapping
from hashlib import sha256
from ipaddress import ip_address
from typing import Any, NamedTuple, Protocol

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding
from jwt.algorithms import get_default_algorithms

from tests.support.harness import wait_until

ALGORITHMS = get_default_algorithms()
HEADERS = ["Link", "Location", "Replay-Nonce"]


class Reply(NamedTuple):
    status: int
    headers: Mapping[str, str]
    body: bytes

    @property
    def json(self) -> Any:
        assert self.status < 400, self.body
        return json.loads(self.body)

    @property
    def problem(self) -> str:
        """The status and kind of a rejection: "400 badNonce"."""
        assert self.headers["Content-Type"] == "application/problem+json", self.body
        return f"{self.status} {json.loads(self.body)['type'].removeprefix('urn:ietf:params:acme:error:')}"


class Solver(Protocol):
    def present(self, kind: str, host: str, key_authorization: str) -> None: ...


def b64(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def new_key() -> ec.EllipticCurvePrivateKey:
    return ec.generate_private_key(ec.SECP256R1())


def signed(key: Any, algorithm: str, header: dict[str, Any], payload: Any) -> dict[str, str]:
    protected = b64(json.dumps({"alg": algorithm} | header).encode())
    content = "" if payload is None else b64(json.dumps(payload).encode())
    signature = ALGORITHMS[algorithm].sign(f"{protected}.{content}".encode(), key)
    return {"protected": protected, "payload": content, "signature": b64(signature)}


def csr(*names: str | x509.GeneralName, key: Any = None, subject: str = "", extension: Any = None) -> bytes:
    builder = x509.CertificateSigningRequestBuilder(x509.Name.from_rfc4514_string(subject))
    if names:
        builder = builder.add_extension(x509.SubjectAlternativeName(map(_general_name, names)), False)
    if extension is not None:
        builder = builder.add_extension(extension, False)
    return builder.sign(key or new_key(), hashes.SHA256()).public_bytes(Encoding.DER)


def _general_name(name: str | x509.GeneralName) -> x509.GeneralName:
    if not isinstance(name, str):
        return name
    return x509.IPAddress(ip_address(name)) if name[-1].isdigit() else x509.DNSName(name)


def names_of(certificate: x509.Certificate) -> set[str]:
    return {
        str(each.value) for each in certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    }


class Acme:
    """One key in one directory. `send` takes a method, a URL and a body; `base` ends in "acme/"."""

    def __init__(
        self,
        send: Callable[[str, str, Any], Reply],
        base: str,
        solver: Solver,
        key: Any = None,
        algorithm: str = "ES256",
    ) -> None:
        self.send, self.base, self.solver = send, base, solver
        self.key, self.algorithm = key or new_key(), algorithm
        self.kid = ""

    @property
    def jwk(self) -> dict[str, Any]:
        members = ALGORITHMS[self.algorithm].to_jwk(self.key.public_key(), as_dict=True)
        return {name: value for name, value in members.items() if name != "key_ops"}

    def nonce(self) -> str:
        return self.send("HEAD", self.base + "new-nonce", None).headers["Replay-Nonce"]

    def post(self, target: str, payload: Any = None, **header: Any) -> Reply:
        url = target if "://" in target else self.base + target
        signer = {"kid": self.kid} if self.kid else {"jwk": self.jwk}
        header = {"url": url, **signer, **header} | ({} if "nonce" in header else {"nonce": self.nonce()})
        return self.send("POST", url, signed(self.key, self.algorithm, header, payload))

    def register(self, **fields: Any) -> Reply:
        self.kid = ""
        reply = self.post("new-account", fields)
        self.kid = reply.headers.get("Location", "")
        return reply

    def binding(self, eab: Mapping[str, str]) -> dict[str, str]:
        key = base64.urlsafe_b64decode(eab["key"] + "==")
        return signed(key, "HS256", {"kid": eab["id"], "url": self.base + "new-account"}, self.jwk)

    def order(self, *names: str) -> Reply:
        identifiers = [{"type": "ip" if name[-1].isdigit() else "dns", "value": name} for name in names]
        return self.post("new-order", {"identifiers": identifiers})

    def challenge(self, authorization: str, kind: str) -> tuple[str, str]:
        """Return the URL and the key authorization of a challenge."""
        found = next(each for each in self.post(authorization).json["challenges"] if each["type"] == kind)
        thumbprint = b64(sha256(json.dumps(self.jwk, sort_keys=True, separators=(",", ":")).encode()).digest())
        return found["url"], f"{found['token']}.{thumbprint}"

    def attempt(self, challenge: str) -> Any:
        """Start a challenge, and return it after the first attempt."""
        assert self.post(challenge, {}).status == 200
        wait_until(lambda: self.post(challenge).json.keys() & {"error", "validated"}, "the challenge was tried")
        return self.post(challenge).json

    def proven(self, *names: str, kind: str = "http-01") -> str:
        """Return the URL of an order that is ready."""
        order = self.order(*names)
        for authorization in order.json["authorizations"]:
            url, proof = self.challenge(authorization, kind)
            self.solver.present(kind, self.post(authorization).json["identifier"]["value"], proof)
            result = self.attempt(url)
            assert result["status"] == "valid", result
        return order.headers["Location"]

    def finalize(self, order: str, request: bytes) -> Reply:
        return self.post(self.post(order).json["finalize"], {"csr": b64(request)})

    def download(self, order: Reply) -> list[x509.Certificate]:
        return x509.load_pem_x509_certificates(self.post(order.json["certificate"]).body)

    def obtain(self, *names: str, kind: str = "http-01", **request: Any) -> x509.Certificate:
        return self.download(self.finalize(self.proven(*names, kind=kind), csr(*names, **request)))[0]

    def revoke(self, certificate: x509.Certificate, **fields: Any) -> Reply:
        return self.post("revoke-cert", {"certificate": b64(certificate.public_bytes(Encoding.DER)), **fields})
