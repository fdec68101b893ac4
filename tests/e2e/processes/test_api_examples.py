"""The examples of the API pages, sent to a real server as the tutorial's administrator. Kubernetes is a mock."""

import http.client
import json
import re
import time
import tomllib

import pytest

from conclave.client.api import Client
from conclave.client.settings import Settings
from tests.agent.stand import dev_server
from tests.support.harness import conclave
from tests.support.identity_provider import RSA, IdentityProvider, pem
from tests.support.kubernetes_cluster import Cluster
from tests.support.manual import DOCS, administrator
from tests.support.outside import outside_server
from tests.support.servers import postgres_server

EXAMPLES = tomllib.loads((DOCS.parent / "scripts/api_examples.toml").read_text("utf-8"))["example"]
VARYING_NUMBERS = {"server_time_utc", "creation_time", "expiration", "not_before", "ttl"}
CREATE_ROLE = "CREATE ROLE \"{{name}}\" LOGIN PASSWORD '{{password}}' VALID UNTIL '{{expiration}}'"


def prepare(client, database, kubernetes_address):
    """Create what the examples use, but do not show."""
    user, password = database.ADMIN
    url = f"postgresql://{user}:{password}@127.0.0.1:{database.port}/postgres?sslmode=disable"
    tokens = {"token_policies": "shop", "token_ttl": "1h"}
    pod = {"bound_service_account_names": "cart", "bound_service_account_namespaces": "shop"}
    writes = {
        **{f"sys/mounts/{kind}": {"type": kind} for kind in ("kv", "database", "pki", "transit")},
        **{f"sys/auth/{kind}": {"type": kind} for kind in ("kubernetes", "jwt")},
        "auth/userpass/users/kate": {"password": "of-kate", **tokens},
        "auth/kubernetes/config": {
            "kubernetes_host": kubernetes_address,
            "token_reviewer_jwt": "reviewer",
            "disable_local_ca_jwt": True,
        },
        "auth/kubernetes/role/shop": pod | tokens,
        "auth/jwt/config": {"jwt_validation_pubkeys": [pem(RSA)]},
        "auth/jwt/role/deploy": {"role_type": "jwt", "user_claim": "sub", "bound_audiences": "app", **tokens},
        "database/config/shop": {
            "plugin_name": "postgresql-database-plugin",
            "connection_url": url,
            "allowed_roles": "shop",
        },
        "database/roles/shop": {"db_name": "shop", "creation_statements": CREATE_ROLE, "default_ttl": "1h"},
        "pki/root/generate/internal": {"common_name": "Root", "key_type": "ec"},
        "pki/roles/web": {"allowed_domains": "example.com", "allow_subdomains": True, "key_type": "ec"},
        "transit/keys/orders": {},
    }
    for path, fields in writes.items():
        client.write(path, fields)


def send(address, token, request):
    """Send an example's request; return the status line and the body."""
    first, *lines = request.strip().splitlines()
    body = lines.pop() if lines and lines[-1].startswith("{") else None
    headers = {"X-Vault-Token": token} | dict(line.split(": ") for line in lines)
    connection = http.client.HTTPConnection(address.partition("//")[2], timeout=30)
    try:
        connection.request(*first.split(), body, headers)
        response = connection.getresponse()
        return f"{response.status} {response.reason}", json.loads(response.read() or "null")
    finally:
        connection.close()


def as_shown(real, shown, name=""):
    """Return a response with the example's value wherever the real one may vary."""
    if isinstance(real, dict) and isinstance(shown, dict):
        return {key: as_shown(value, shown.get(key), key) for key, value in real.items()}
    if isinstance(real, list) and isinstance(shown, list) and len(real) == len(shown):
        return [as_shown(*pair) for pair in zip(real, shown, strict=True)]
    if isinstance(real, str) and isinstance(shown, str) and "…" in shown:
        return shown if re.fullmatch(".+".join(map(re.escape, shown.split("…"))), real, re.DOTALL) else real
    return shown if name in VARYING_NUMBERS and type(real) is type(shown) is int else real


def without_empty_envelope(body):
    if not body or "request_id" not in body:
        return body
    return {key: value for key, value in body.items() if value and key not in ("request_id", "mount_type")}


def texts_in(body):
    for key, value in (body or {}).items():
        if isinstance(value, dict):
            yield from texts_in(value)
        elif value and isinstance(value, str):
            yield key, value


@pytest.mark.programs("psql")
def test_each_request_gets_the_response_that_its_page_shows(tmp_path):
    now, kubernetes = int(time.time()), Cluster()
    given = {"password": "of-kate", "jwt": IdentityProvider(now).token()}
    given["service_account_token"] = kubernetes.token(iat=now, exp=now + 3600)
    values = {}
    with (
        postgres_server() as database,
        outside_server(kubernetes.respond) as api,
        dev_server(conclave(), tmp_path) as server,
    ):
        token = administrator(server.address)
        prepare(Client(Settings(server.address, token)), database, api.address)

        for example in EXAMPLES:
            request = re.sub(r"<(\w+)>", lambda found: (values | given)[found[1]], example["request"])
            status, body = send(server.address, "" if "/login" in request else token, request)
            values.update(texts_in(body))
            values["wrapping_token"] = values.get("token")

            shown_status, _, text = example["response"].partition("\n")
            shown = json.loads(text or "null")
            assert (status, as_shown(without_empty_envelope(body), shown)) == (shown_status, shown), example["route"]


def test_each_example_is_on_a_page():
    pages = "".join(page.read_text("utf-8") for page in (DOCS / "reference/api").rglob("*.md"))

    assert len({example["route"] for example in EXAMPLES}) >= 30
    assert [example["route"] for example in EXAMPLES if example["request"] not in pages] == []
