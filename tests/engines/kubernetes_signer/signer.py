"""A signer in an in-memory server, and the claims that kube-apiserver sends to it."""

import json

import jwt

from conclave.sdk.key_pairs import url_base64
from tests.clients import rejection
from tests.support.loops import run_until

ISSUER = "https://kubernetes.default.svc"
MOUNT = "kubernetes-signer"


class Signer:
    """A configured mount, with the rule `all` for every account."""

    def __init__(self, vault, **config):
        self.vault = vault
        vault.write(f"sys/mounts/{MOUNT}", {"type": "kubernetes-signer"})
        self.write("config", issuer=ISSUER, **config)
        self.write("rules/all", namespaces="*")

    @property
    def now(self):
        return self.vault.fake.view().now_ns // 10**9

    def write(self, path, **fields):
        """Return the response to a write that must succeed."""
        outcome = self.vault.write(f"{MOUNT}/{path}", fields)
        assert not isinstance(outcome, Exception), outcome
        return outcome

    def rejected(self, path, **fields):
        """Return the message for a write that must be invalid."""
        kind, _, message = rejection(self.vault.write(f"{MOUNT}/{path}", fields)).partition(": ")
        assert kind == "InvalidRequest"
        return message

    def read(self, path):
        return self.vault.data(f"{MOUNT}/{path}")

    def published(self):
        return self.read("keys")["keys"]

    def states(self):
        return {key["key_id"]: key["state"] for key in self.published()}

    def wait_for(self, condition):
        run_until(self.vault.run, condition)

    def claims(self, namespace="shop", account="web", ttl=3600, **more):
        bound = {
            "namespace": namespace,
            "node": {"name": "node-1", "uid": "n-1"},
            "pod": {"name": "web-0", "uid": "p-1"},
            "serviceaccount": {"name": account, "uid": "a-1"},
        }
        now = self.now
        return {
            "aud": [ISSUER],
            "exp": now + ttl,
            "iat": now,
            "iss": ISSUER,
            "jti": "token-1",
            "kubernetes.io": bound,
            "nbf": now,
            "sub": f"system:serviceaccount:{namespace}:{account}",
        } | more

    def token(self, claims=None):
        payload = encoded(claims or self.claims())
        signed = self.write("sign", claims=payload).data
        return f"{signed['header']}.{payload}.{signed['signature']}"

    def denial(self, claims):
        return self.rejected("sign", claims=encoded(claims))

    def verifies(self, token):
        """Whether a published key has signed a token."""
        key = next((key for key in self.published() if key["key_id"] == key_id_of(token)), None)
        return key is not None and bool(jwt.api_jws.decode(token, jwt.Key.load(key["public_key"], key["algorithm"])))


def encoded(claims):
    """Return the second part of a token for an object, JSON text or bytes."""
    text = json.dumps(claims) if isinstance(claims, dict) else claims
    return url_base64(text.encode() if isinstance(text, str) else text)


def key_id_of(token):
    return jwt.get_unverified_header(token)["kid"]
