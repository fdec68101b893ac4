"""The API server of a Kubernetes cluster for tests of logins: it reviews tokens as a cluster does."""

from typing import Any

from conclave.sdk.jwt import BadToken, read_public_key, read_token, verified_claims
from tests.kubernetes.rights import allows_request, documented_rules
from tests.support.authority import certificate
from tests.support.identity_provider import NOW, RSA, PrivateKey, pem, sign
from tests.support.outside import Asked, HttpResponse

ISSUER = "https://kubernetes.default.svc"
AUTHORITY = certificate("Cluster")
_DOCUMENTED = documented_rules("guides/auth/pods.md")


class Cluster:
    """Service accounts, and who may ask about their tokens.

    Attributes:
        uids: of the accounts, by "namespace/name".
        pods: the same for pods.
        now: its time, for a test in which tokens expire.
        reviewers: tokens that may ask.
        rules: the rights of these tokens; by default those in the manual.
        lies: what the status of a review says besides.
        broken: what is answered instead of everything else.
    """

    def __init__(self) -> None:
        self.uids = {"shop/cart": "uid-1", "shop/mail": "uid-2", "shop-test/cart": "uid-3", "bank/cart": "uid-4"}
        self.labels = {"shop": {"tier": "front"}, "bank": {"tier": "back"}}
        self.pods = {"shop/cart-0": "uid-5"}
        self.more_metadata: dict[str, str] = {}
        self.now = 0
        self.reviewers = {"reviewer"}
        self.rules = list(_DOCUMENTED)
        self.lies: dict[str, Any] = {}
        self.broken: HttpResponse | None = None

    def token(self, account: str = "shop/cart", key: PrivateKey = RSA, **claims: Any) -> str:
        """Return a token that is bound to a pod, as the cluster gives it."""
        namespace, name = account.split("/")
        bound = {"namespace": namespace, "serviceaccount": {"name": name, "uid": self.uids.get(account, "uid-0")}}
        usual = {"iss": ISSUER, "aud": [ISSUER], "iat": NOW - 5, "exp": NOW + 3600, "kubernetes.io": bound}
        return sign({"sub": f"system:serviceaccount:{namespace}:{name}"} | usual | claims, key)

    def legacy_token(self, account: str) -> str:
        """Return a token that lies in a secret."""
        namespace, name = account.split("/")
        parts = {"namespace": namespace, "secret.name": "s", "service-account.name": name}
        claims = {f"kubernetes.io/serviceaccount/{key}": value for key, value in parts.items()}
        claims["kubernetes.io/serviceaccount/service-account.uid"] = self.uids[account]
        named = {"iss": "kubernetes/serviceaccount", "sub": f"system:serviceaccount:{namespace}:{name}"}
        return sign(named | claims, RSA)

    def respond(self, asked: Asked) -> HttpResponse:
        if self.broken is not None:
            return self.broken
        if asked.headers["authorization"].removeprefix("Bearer ") not in self.reviewers:
            return 403, {"message": "tokenreviews is forbidden"}
        if not allows_request(self.rules, asked.method, asked.path):
            return 403, {"message": f"{asked.path} is forbidden"}
        match asked.path.split("/")[1:]:
            case ["apis", "authentication.k8s.io", "v1", "tokenreviews"]:
                return 201, {"status": self.review(asked.body["spec"]) | self.lies}
            case ["api", "v1", "namespaces", namespace]:
                return 200, {"metadata": {"name": namespace, "labels": self.labels[namespace]}}
            case ["api", "v1", "namespaces", namespace, "serviceaccounts" | "pods" as resource, name]:
                annotations = {"vault.hashicorp.com/alias-metadata-team": "blue", "x": "y"}
                if uid := (self.pods if resource == "pods" else self.uids).get(f"{namespace}/{name}"):
                    return 200, {"metadata": {"uid": uid, "annotations": annotations} | self.more_metadata}
        return 404, {"message": "not found"}

    def review(self, spec: dict[str, Any]) -> dict[str, Any]:
        try:
            claims = verified_claims(read_token(spec["token"]), [read_public_key(pem(RSA))], ["RS256"])
        except BadToken:
            return {"user": {}, "error": "invalid bearer token"}
        namespace, name = claims["sub"].split(":")[2:]
        heard = [each for each in spec.get("audiences", [ISSUER]) if each in claims.get("aud", [ISSUER])]
        if heard and claims.get("exp", self.now) < self.now:
            return {"user": {}, "error": "[invalid bearer token, service account token has expired]"}
        if f"{namespace}/{name}" not in self.uids or not heard:
            return {"user": {}, "error": "invalid bearer token"}
        user = {"username": claims["sub"], "uid": self.uids[f"{namespace}/{name}"], "groups": []}
        return {"authenticated": True, "user": user, "audiences": heard}
