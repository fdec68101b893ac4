"""A stand-in for the API server: objects with versions, JSON patches, label selectors, RBAC and token reviews."""

import base64
import contextlib
import itertools
import ssl
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import jsonpatch

from conclave.server import dev_certificates
from tests.kubernetes.proxy import proxy
from tests.kubernetes.rights import REVIEW_TOKENS, allows_request
from tests.support.identity_provider import RSA, sign
from tests.support.outside import Asked, HttpResponse, outside_server

Json = dict[str, Any]
NAMESPACE = "shop"
ADMIN = "admin"
"""The account that needs no roles."""


class ApiServer:
    """A cluster with one namespace.

    Attributes:
        objects: by resource and name.
        denied: the requests that RBAC has rejected.
        failing: the methods that are answered with 503.
        environment: the variables by which a pod finds this server.
    """

    def __init__(self, authority_pem: str) -> None:
        self.authority_pem = authority_pem
        self.objects: dict[tuple[str, str], Json] = {}
        self.accounts: dict[str, str] = {}
        self.denied: list[str] = []
        self.failing: set[str] = set()
        self.environment: dict[str, str] = {}
        self._versions = itertools.count(1)
        self._lock = threading.RLock()
        self.add("ClusterRole", "system:auth-delegator", rules=[REVIEW_TOKENS])

    @property
    def address(self) -> str:
        return "https://{KUBERNETES_SERVICE_HOST}:{KUBERNETES_SERVICE_PORT}".format(**self.environment)

    def add(self, kind: str, name: str, labels: Json | None = None, **fields: Any) -> None:
        self.apply({"kind": kind, "metadata": {"name": name} | ({"labels": labels} if labels else {}), **fields})

    def apply(self, manifest: Json) -> None:
        stored = manifest | {"metadata": manifest["metadata"] | {"resourceVersion": str(next(self._versions))}}
        if texts := stored.pop("stringData", None):
            stored["data"] = {key: base64.b64encode(text.encode()).decode() for key, text in texts.items()}
        with self._lock:
            self.objects[f"{manifest['kind'].lower()}s", manifest["metadata"]["name"]] = stored

    def all(self, resource: str, selector: Json | None = None) -> list[Json]:
        with self._lock:
            found = [each for (kind, _), each in self.objects.items() if kind == resource]
        return [each for each in found if (selector or {}).items() <= each["metadata"].get("labels", {}).items()]

    def labels(self, pod: str) -> dict[str, str]:
        return dict(self.objects["pods", pod]["metadata"].get("labels", {}))

    def secret(self, name: str) -> dict[str, bytes]:
        return {key: base64.b64decode(text) for key, text in self.objects["secrets", name].get("data", {}).items()}

    def bundle(self, name: str) -> str:
        (webhook,) = self.objects["mutatingwebhookconfigurations", name]["webhooks"]
        return base64.b64decode(webhook["clientConfig"].get("caBundle", "")).decode()

    def token(self, account: str, *audiences: str) -> str:
        claims = {
            **({"aud": list(audiences)} if audiences else {}),
            "iss": "https://kubernetes.default.svc",
            "sub": f"system:serviceaccount:{NAMESPACE}:{account}",
            "jti": str(next(self._versions)),
            "iat": int(time.time()),
            "exp": int(time.time()) + 3600,
            "kubernetes.io": {"namespace": NAMESPACE, "serviceaccount": {"name": account, "uid": f"uid-{account}"}},
        }
        token = sign(claims, RSA)
        self.accounts[token] = account
        return token

    def write_credentials(self, directory: Path, account: str) -> None:
        (directory / "ca.crt").write_text(self.authority_pem)
        (directory / "token").write_text(self.token(account))

    def respond(self, asked: Asked) -> HttpResponse:
        parts = asked.path.partition("/v1/")[2].removeprefix(f"namespaces/{NAMESPACE}/")
        resource, _, name = parts.partition("/")
        verb = {"GET": "get" if name else "list", "POST": "create", "PATCH": "patch"}[asked.method]
        account = self.accounts.get(asked.headers.get("authorization", "").removeprefix("Bearer "))
        if account is None or asked.method in self.failing:
            return (503 if account else 401), {}
        with self._lock:
            if account != ADMIN and not allows_request(self._rules(account), asked.method, asked.path):
                self.denied.append(f"{account} cannot {verb} {parts}")
                return 403, {"message": self.denied[-1]}
            if verb == "create":
                return self._review(asked.body["spec"]) if resource == "tokenreviews" else self._create(resource, asked)
            if verb == "list":
                label, _, value = asked.query["labelSelector"].partition("=")
                return 200, {"items": self.all(resource, {label: value})}
            if (found := self.objects.get((resource, name))) is None:
                return 404, {"message": f"{parts} not found"}
            return (200, found) if verb == "get" else self._patch(found, asked)

    def _rules(self, account: str) -> list[Json]:
        return [
            rule
            for kind in ("role", "clusterrole")
            for binding in self.all(f"{kind}bindings")
            if {"kind": "ServiceAccount", "name": account, "namespace": NAMESPACE} in binding["subjects"]
            for rule in self.objects[f"{kind}s", binding["roleRef"]["name"]]["rules"]
        ]

    def _review(self, spec: Json) -> HttpResponse:
        account = self.accounts.get(spec["token"])
        user = {"username": f"system:serviceaccount:{NAMESPACE}:{account}", "uid": f"uid-{account}"}
        status = {"authenticated": account is not None, "user": user, "audiences": spec.get("audiences", [])}
        return 201, {"status": status}

    def _create(self, resource: str, asked: Asked) -> HttpResponse:
        if (resource, asked.body["metadata"]["name"]) in self.objects:
            return 409, {"message": "already exists"}
        self.apply(asked.body)
        return 201, asked.body

    def _patch(self, found: Json, asked: Asked) -> HttpResponse:
        if asked.headers["content-type"] != "application/json-patch+json":
            return 415, {}
        patched = jsonpatch.apply_patch(found, asked.body)
        if patched["metadata"]["resourceVersion"] != found["metadata"]["resourceVersion"]:
            return 409, {"message": "the object has been modified"}
        self.apply(patched)
        return 200, patched


@contextlib.contextmanager
def api_server(host: str = "127.0.0.1") -> Iterator[ApiServer]:
    """Yield an API server that speaks HTTPS."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    with dev_certificates.certificates("", [host]) as directory:
        tls.load_cert_chain(directory / dev_certificates.CERTIFICATE_FILE, directory / dev_certificates.KEY_FILE)
        api = ApiServer((directory / dev_certificates.AUTHORITY_FILE).read_text())
    with (
        outside_server(api.respond) as plain,
        proxy((host, 0), lambda: ("127.0.0.1", int(plain.address.rpartition(":")[2])), tls) as port,
    ):
        api.environment = {"KUBERNETES_SERVICE_HOST": host, "KUBERNETES_SERVICE_PORT": str(port)}
        yield api
