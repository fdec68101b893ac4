"""Prepares a cluster for the operations: mounts, credentials, secrets."""

import json
import math
from enum import Enum
from pathlib import Path
from typing import Any, Final

from msgspec import Struct

from bench.harness import load
from bench.harness.load import LoadOptions, Target
from bench.harness.nodes import Cluster

VALUE: Final = "x" * 100
_PASSWORD: Final = "correct horse battery staple"  # noqa: S105  # it protects nothing
WRITE_BODY: Final = json.dumps({"data": {"password": VALUE, "username": "bench"}})
SIZES: Final = (1024, 65_536)
APPROLE: Final = "{approle}"
USERPASS: Final = "{userpass}"
"""Placeholders for credentials from the preparation."""
FEW: Final = 1000
MANY: Final = 100_000
"""Secrets below few/ and many/."""
TEN: Final = "ten"
TEN_THOUSAND: Final = "ten-thousand"
"""Directories with this many names."""
FILL_CONNECTIONS: Final = 128
FILL_SECONDS: Final = 5
FILL_FIRST: Final = 500
FILL_AT_ONCE_MAX: Final = 10_000
FILL_SHARE: Final = 0.7
"""Each further round of filling writes this share of the previous round's number, so that it covers all names."""


class Setting(Enum):
    """The configuration of a cluster."""

    PLAIN = "plain"
    TLS = "TLS"
    AUDIT = "audited"
    STOCKED = "with many secrets"


class Prepared(Struct, frozen=True):
    """The credentials of a prepared cluster: tokens by their owner, bodies by their placeholder."""

    tokens: dict[str, str]
    bodies: dict[str, str]


def prepare(cluster: Cluster, setting: Setting) -> Prepared:
    """Create the mounts, credentials and secrets for the operations."""
    enable(cluster)
    cluster.request("POST", "sys/mounts/transit", {"type": "transit"})
    for method in ("approle", "userpass"):
        cluster.request("POST", f"sys/auth/{method}", {"type": method})
    policy = 'path "secret/*" { capabilities = ["read", "list", "create", "update"] }'
    policy += '\npath "transit/encrypt/*" { capabilities = ["update"] }'
    cluster.request("PUT", "sys/policies/acl/bench", {"policy": policy})
    for size in SIZES:
        cluster.request("POST", f"secret/data/sized/{size}", {"data": {"k": "x" * size}})
    fill(cluster, "few", FEW)
    fill(cluster, TEN, 10)
    if setting is Setting.STOCKED:
        fill(cluster, "many", MANY)
        fill(cluster, TEN_THOUSAND, 10_000)
    until_done(cluster, "POST", "transit/keys/bench", {})
    cluster.request("POST", "transit/keys/signer", {"type": "ed25519"})
    cluster.request("POST", "auth/userpass/users/bench", {"password": _PASSWORD, "token_policies": ["bench"]})
    cluster.request("POST", "auth/approle/role/bench", {"token_policies": ["bench"], "token_ttl": "1h"})
    role_id = cluster.request("GET", "auth/approle/role/bench/role-id").json()["data"]["role_id"]
    secret_id = cluster.request("POST", "auth/approle/role/bench/secret-id", {}).json()["data"]["secret_id"]
    created = cluster.request("POST", "auth/token/create", {"policies": ["bench"], "ttl": "2h"}).json()
    if setting is Setting.AUDIT:
        _audit(cluster, cluster.directory / "audit.log")
    return Prepared(
        {"root": cluster.root_token, "service": created["auth"]["client_token"], "": ""},
        {
            APPROLE: json.dumps({"role_id": role_id, "secret_id": secret_id}),
            USERPASS: json.dumps({"password": _PASSWORD}),
        },
    )


def enable(cluster: Cluster) -> None:
    """Mount the key-value engine, and wait until it accepts writes."""
    cluster.request("POST", "sys/mounts/secret", {"type": "kv-v2"})
    until_done(cluster, "POST", "secret/data/ready", {"data": {"k": VALUE}})


def _audit(cluster: Cluster, file: Path) -> None:
    cluster.request("PUT", "sys/audit/file", {"type": "file", "options": {"file_path": str(file)}})


def until_done(cluster: Cluster, method: str, path: str, fields: Any) -> None:
    """Repeat a request until a new mount is ready for it."""

    def is_done() -> bool:
        return cluster.leader.request(method, path, fields, token=cluster.root_token).status < 400

    cluster.wait(path, is_done)


def fill(cluster: Cluster, place: str, count: int, *, held: int = 0, body: str = WRITE_BODY) -> None:
    """Write secrets 0 to `count - 1` below a path, each at least once; `held` of them already exist."""
    chunk = FILL_FIRST
    while held < count:
        chunk = min(chunk, FILL_AT_ONCE_MAX, count - held)
        done = load.run(
            cluster.leader.address,
            [Target("POST", f"secret/data/{place}/{{n}}", body, count=chunk, first=held, is_sequential=True)],
            LoadOptions(FILL_CONNECTIONS, FILL_SECONDS if chunk > FILL_FIRST else math.ceil(FILL_SECONDS / 3)),
            token=cluster.root_token,
        )
        if done.requests >= chunk + FILL_CONNECTIONS:  # all names were written, even without interrupted requests
            held += chunk
        chunk = max(1, int(done.requests * FILL_SHARE))
