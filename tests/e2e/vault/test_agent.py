"""The agent and the proxy."""

import http.client
from typing import Any

import pytest

from tests.agent.stand import Agents
from tests.e2e.vault.pairs import Pair
from tests.support.harness import ask, free_ports, wait_until

pytestmark = pytest.mark.suite("vault")
POLICY = 'path "secret/data/*" { capabilities = ["read"] }'


def start(pair: Pair, agents: Agents, command: str, **config: Any) -> str:
    """Start an agent or a proxy that logs in with approle, and return its token."""
    pair.run("policy", "write", "app", "-", stdin=POLICY)
    pair.run("write", "auth/approle/role/app", "token_policies=app", "token_ttl=1h")
    (agents.directory / "role-id").write_text(pair.run("read", "-field=role_id", "auth/approle/role/app/role-id"))
    (agents.directory / "secret-id").write_text(
        pair.run("write", "-f", "-field=secret_id", "auth/approle/role/app/secret-id")
    )
    files = {"role_id_file_path": "role-id", "secret_id_file_path": "secret-id"}
    method = {"type": "approle", "config": files | {"remove_secret_id_file_after_reading": False}}
    auto_auth = {"method": [method], "sink": [{"type": "file", "config": {"path": "token"}}]}
    agents.start(program=[*pair.client, command], vault={"address": pair.node.address}, auto_auth=auto_auth, **config)
    return agents.wait_for("token", r"hvs\.\S+")


def start_proxy(pair: Pair, agents: Agents, **config: Any) -> tuple[int, str]:
    """Return the port and the token of a new proxy."""
    port = free_ports(1)[0]
    listener = [{"tcp": {"address": f"127.0.0.1:{port}", "tls_disable": True}}]
    return port, start(pair, agents, "proxy", listener=listener, api_proxy={"use_auto_auth_token": True}, **config)


def proxied(port: int, path: str) -> str | None:
    status, response = ask(http.client.HTTPConnection("127.0.0.1", port, timeout=20), "GET", path)
    return response["data"]["data"]["value"] if status == 200 else None


def test_the_agent_logs_in_again_when_its_token_is_revoked(pair: Pair, agents: Agents) -> None:
    pair.run("kv", "put", "secret/agent", "value=first")
    template = [{"contents": '{{ with secret "secret/agent" }}{{ .Data.data.value }}{{ end }}', "destination": "out"}]
    token = start(pair, agents, "agent", template=template, template_config={"static_secret_render_interval": "1s"})
    agents.wait_for("out", "first")

    pair.run("token", "revoke", token)
    pair.run("kv", "put", "secret/agent", "value=second")

    wait_until(lambda: agents.text("out") == "second", "the file has the new value", 120)
    wait_until(lambda: agents.text("token") != token, "the sink has the new token")


def test_the_proxy_logs_in_again_when_its_token_is_revoked(pair: Pair, agents: Agents) -> None:
    pair.run("kv", "put", "secret/proxy", "value=first")
    port, token = start_proxy(pair, agents)
    wait_until(lambda: proxied(port, "secret/data/proxy") == "first", "the proxy serves")

    pair.run("token", "revoke", token)

    wait_until(lambda: proxied(port, "secret/data/proxy") == "first", "the proxy serves again", 120)
    wait_until(lambda: agents.text("token") != token, "the sink has the new token")


@pytest.mark.parametrize("pair", ["vault-at-conclave"], indirect=True)
def test_vaults_proxy_caches_no_static_secret_without_the_right_to_its_events(pair: Pair, agents: Agents) -> None:
    pair.run("kv", "put", "secret/cached", "value=first")
    port, _ = start_proxy(pair, agents, cache={"cache_static_secrets": True})
    wait_until(lambda: proxied(port, "secret/data/cached") == "first", "the proxy serves")

    pair.run("kv", "put", "secret/cached", "value=second")

    assert proxied(port, "secret/data/cached") == "second"
