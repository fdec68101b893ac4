"""Prepares a cluster for the operations: mounts, credentials, secrets."""

import contextlib
import json
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from enum import Enum
from pathlib import Path
from typing import Any, Final

from msgspec import Struct

from bench.harness.clusters import Cluster
from bench.harness.load import LoadFailed
from tests.support.harness import Node
from tests.support.identity_provider import RSA, pem, sign

VALUE: Final = "x" * 100
_PASSWORD: Final = "correct horse battery staple"  # noqa: S105  # it protects nothing
WRITE_BODY: Final = json.dumps({"data": {"password": VALUE, "username": "bench"}})
SIZES: Final = (1024, 65_536)
APPROLE: Final = "{approle}"
JWT: Final = "{jwt}"
USERPASS: Final = "{userpass}"
"""Placeholders for credentials from the preparation."""
FEW: Final = 1000
MANY: Final = 100_000
"""Secrets below few/ and many/."""
TEN: Final = "ten"
TEN_THOUSAND: Final = "ten-thousand"
"""Directories with this many names."""
FILL_CONNECTIONS: Final = 64
JWT_USERS: Final = 100
_POLICY: Final = """
path "secret/*" { capabilities = ["read", "list", "create", "update"] }
path "transit/encrypt/*" { capabilities = ["update"] }
path "transit/sign/*" { capabilities = ["update"] }
path "pki/issue/*" { capabilities = ["update"] }
path "auth/token/create" { capabilities = ["update"] }
"""


class Setting(Enum):
    """The configuration of a cluster."""

    PLAIN = "plain"
    TLS = "TLS"
    AUDIT = "audited"
    STOCKED = "with many secrets"


class Prepared(Struct, frozen=True):
    """The credentials of a prepared cluster: tokens by their owner, bodies by their placeholder."""

    tokens: dict[str, str]
    bodies: dict[str, list[str]]


def prepare(cluster: Cluster, setting: Setting) -> Prepared:
    """Create the mounts, credentials and secrets for the operations."""
    enable(cluster)
    for engine in ("transit", "pki"):
        cluster.request("POST", f"sys/mounts/{engine}", {"type": engine})
    for method in ("approle", "jwt", "userpass"):
        cluster.request("POST", f"sys/auth/{method}", {"type": method})
    cluster.request("PUT", "sys/policies/acl/bench", {"policy": _POLICY})
    for size in SIZES:
        cluster.request("POST", f"secret/data/sized/{size}", {"data": {"k": "x" * size}})
    fill(cluster, "few", FEW)
    fill(cluster, TEN, 10)
    if setting is Setting.STOCKED:
        fill(cluster, "many", MANY)
    until_done(cluster, "POST", "transit/keys/bench", {})
    cluster.request("POST", "transit/keys/signer", {"type": "ed25519"})
    cluster.request("POST", "pki/root/generate/internal", {"common_name": "Bench", "key_type": "ec", "ttl": "24h"})
    role = {"allowed_domains": "example.com", "allow_subdomains": True, "key_type": "ec", "ttl": "1h"}
    cluster.request("POST", "pki/roles/bench", role)
    bodies = {APPROLE: _approle_logins(cluster), JWT: _jwt_logins(cluster), USERPASS: _userpass_logins(cluster)}
    created = cluster.request("POST", "auth/token/create", {"policies": ["bench"], "ttl": "2h"}).json()
    if setting is Setting.AUDIT:
        _audit(cluster, cluster.directory / "audit.log")
    return Prepared({"root": cluster.token, "service": created["auth"]["client_token"], "": ""}, bodies)


def _approle_logins(cluster: Cluster) -> list[str]:
    cluster.request("POST", "auth/approle/role/bench", {"token_policies": ["bench"], "token_ttl": "1h"})
    role_id = cluster.request("GET", "auth/approle/role/bench/role-id").json()["data"]["role_id"]
    secret_id = cluster.request("POST", "auth/approle/role/bench/secret-id", {}).json()["data"]["secret_id"]
    return [json.dumps({"role_id": role_id, "secret_id": secret_id})]


def _jwt_logins(cluster: Cluster) -> list[str]:
    """Return RS256 logins for a static key. Each user has logged in once, because the first login creates an entity."""
    cluster.request("POST", "auth/jwt/config", {"jwt_validation_pubkeys": [pem(RSA)]})
    role = {"role_type": "jwt", "user_claim": "sub", "bound_audiences": "bench"}
    cluster.request("POST", "auth/jwt/role/bench", role | {"token_policies": ["bench"], "token_ttl": "1h"})
    now = int(time.time())
    claims = ({"sub": f"user-{number}", "aud": "bench", "iat": now, "exp": now + 7200} for number in range(JWT_USERS))
    logins = [json.dumps({"role": "bench", "jwt": sign(each, RSA)}) for each in claims]
    _post_all(cluster.leader(), (("auth/jwt/login", login) for login in logins), token="")
    return logins


def _userpass_logins(cluster: Cluster) -> list[str]:
    cluster.request("POST", "auth/userpass/users/bench", {"password": _PASSWORD, "token_policies": ["bench"]})
    return [json.dumps({"password": _PASSWORD})]


def enable(cluster: Cluster) -> None:
    """Mount the key-value engine, and wait until it accepts writes."""
    cluster.request("POST", "sys/mounts/secret", {"type": "kv-v2"})
    until_done(cluster, "POST", "secret/data/ready", {"data": {"k": VALUE}})


def _audit(cluster: Cluster, file: Path) -> None:
    cluster.request("PUT", "sys/audit/file", {"type": "file", "options": {"file_path": str(file)}})


def until_done(cluster: Cluster, method: str, path: str, fields: Any) -> None:
    """Repeat a request until a new mount is ready for it."""

    def is_done() -> bool:
        return cluster.leader().exchange(method, path, fields, token=cluster.token).status < 400

    cluster.wait(path, is_done)


def fill(cluster: Cluster, place: str, count: int, *, held: int = 0, body: str = WRITE_BODY) -> None:
    """Write secrets 0 to `count - 1` below a path; `held` of them already exist."""
    leader = cluster.leader()

    def write_share(first: int) -> None:
        numbers = range(first, count, FILL_CONNECTIONS)
        _post_all(leader, ((f"secret/data/{place}/{number}", body) for number in numbers), token=cluster.token)

    with ThreadPoolExecutor(FILL_CONNECTIONS) as threads:
        list(threads.map(write_share, range(held, held + FILL_CONNECTIONS)))


def _post_all(node: Node, requests: Iterable[tuple[str, str]], *, token: str) -> None:
    """Send each body to its path, on one connection."""
    with contextlib.closing(node.connection()) as connection:
        for path, body in requests:
            connection.request("POST", f"/v1/{path}", body.encode(), {"X-Vault-Token": token} if token else {})
            response = connection.getresponse()
            content = response.read()
            if response.status >= 300:
                raise LoadFailed(f"POST {path} at {node.address}: {response.status} {content!r}")
