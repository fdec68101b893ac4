"""The agent and the proxies with real events. They poll only every five minutes, so each change here has come by an event."""

import http.client
import json
import signal
import socket

import httpx
import pytest
from websockets.sync.client import connect

from tests.agent.stand import Agents
from tests.support.harness import conclave, free_ports, wait_until
from tests.support.ui import running_site

pytestmark = pytest.mark.suite("events")
EVENTS = """
path "sys/events/subscribe/kv*" { capabilities = ["read"] }
path "secret/*" {
  capabilities          = ["read", "list", "subscribe"]
  subscribe_event_types = ["kv*"]
}
"""
READING = 'path "secret/*" { capabilities = ["read"] }'


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with running_site(tmp_path_factory.mktemp("cluster"), node_count=3) as running:
        yield running


@pytest.fixture
def agents(tmp_path):
    started = Agents(tmp_path)
    yield started
    started.stop()


def put(site, name, value):
    site.write(f"secret/data/{name}", data={"value": value})


def template(destination, contents):
    return {"destination": destination, "contents": contents}


def value_of(name):
    return template("out", '{{ (secret "secret/' + name + '").Data.data.value }}')


def start(site, agents, token, program=(), vault=None, **config):
    (agents.directory / "root-token").write_text(token)
    agents.start(program=program, vault=vault or {"address": site.address}, **config)


def start_proxy(site, agents, token, program):
    port = free_ports(1)[0]
    listener = [{"tcp": {"address": f"127.0.0.1:{port}", "tls_disable": True}}]
    config = {"api_proxy": {"use_auto_auth_token": True}, "cache": {"cache_static_secrets": True}}
    start(site, agents, token, [*program, "proxy"], listener=listener, **config)
    wait_until(lambda: is_listening(port), "the proxy listens")
    return port


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def proxied(port, path, token=""):
    """Return the cache's verdict and the value, or the status of an error."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=20)
    try:
        connection.request("GET", f"/v1/{path}", headers={"X-Vault-Token": token} if token else {})
        response = connection.getresponse()
        if response.status != 200:
            return response.status
        data = json.load(response)["data"]
        return response.getheader("X-Cache"), data.get("data", data)["value"]
    finally:
        connection.close()


def test_secrets_of_both_versions_and_lists_follow_their_changes(site, agents):
    old = site.mount("kv")
    put(site, "shop/first", "1")
    listing = (
        '{{ range secrets "secret/shop" }}{{ . }}={{ (secret (print "secret/shop/" .)).Data.data.value }};{{ end }}'
    )
    templates = [template("list", listing), template("old", '{{ (secret "' + old + '/a b+ü").Data.value }}')]
    start(site, agents, site.root_token, template=templates)
    agents.wait_for("log", "following events")

    site.write(f"{old}/a%20b%2B%C3%BC", value="created")
    agents.wait_for("old", "created")
    site.write(f"{old}/a%20b%2B%C3%BC", value="changed")
    agents.wait_for("old", "changed")
    for number in range(50):
        put(site, "shop/second", str(number))
    agents.wait_for("list", "^first=1;second=49;$")
    site.api("DELETE", "secret/metadata/shop/first")
    agents.wait_for("list", "^second=49;$")
    assert agents.text("log").count("target=list") < 40


def test_a_secret_of_another_namespace_restarts_the_program(site, agents):
    site.write("sys/namespaces/team")
    site.write("team/sys/mounts/kv", type="kv-v2")
    site.write("team/kv/data/app", data={"value": "first"})
    variable = {"name": "VALUE", "contents": '{{ (secret "team/kv/data/app").Data.data.value }}'}
    command = ["sh", "-c", "echo $VALUE > out; exec sleep 600"]
    start(site, agents, site.root_token, env_template=[variable], exec={"command": command})
    agents.wait_for("out", "first")

    for value in ("second", "third"):
        site.write("team/kv/data/app", data={"value": value})
        agents.wait_for("out", value)


def test_an_agent_without_the_rights_polls_and_says_why(site, agents):
    put(site, "polled", "first")
    polling = {"static_secret_render_interval": "1s"}
    start(site, agents, site.token(READING), template=[value_of("polled")], template_config=polling)
    agents.wait_for("log", "polling instead of following events.*sys/events/subscribe")

    put(site, "polled", "second")

    agents.wait_for("out", "second")


def test_a_revoked_token_is_replaced_and_the_change_meanwhile_arrives(site, agents):
    put(site, "login", "first")
    token = site.token(EVENTS)
    start(site, agents, token, template=[value_of("login")])
    agents.wait_for("log", "following events")
    (agents.directory / "root-token").write_text(site.token(EVENTS))

    site.write("auth/token/revoke", token=token)

    for value in ("second", "third"):
        put(site, "login", value)
        agents.wait_for("out", value)


def test_a_scheduled_rotation_passes_the_caches_of_the_server_and_the_proxy(site, agents):
    name = site.name("generated")
    path = f"secret/data/{name}"
    put(site, name, "first")
    port = start_proxy(site, agents, site.token(EVENTS), conclave())
    site.write(f"secret/metadata/{name}", generate={"value": ""}, rotation_period=3)

    for _ in range(2):
        wait_until(lambda: proxied(port, path)[0] == "HIT", "the secret is cached")
        _, cached = proxied(port, path)
        wait_until(lambda old=cached: proxied(port, path)[1] != old, "the new value arrives")
    site.write(f"secret/metadata/{name}", rotation_period=0)


def test_the_proxy_caches_a_secret_until_it_changes(site, agents):
    name = site.name("cached")
    path = f"secret/data/{name}"
    put(site, name, "first")
    port = start_proxy(site, agents, site.token(EVENTS), conclave())
    wait_until(lambda: proxied(port, path) == ("HIT", "first"), "the secret is cached")
    assert proxied(port, path, site.token()) == 403

    put(site, name, "second")
    wait_until(lambda: proxied(port, path) == ("HIT", "second"), "the new value is cached", 8)
    site.api("DELETE", path)
    wait_until(lambda: proxied(port, path) == 404, "the secret is evicted", 8)


def test_vaults_proxy_caches_version_1_and_serves_fresh_values_of_both(site, agents):
    path = f"{site.mount('kv')}/app"
    site.write(path, value="first")
    port = start_proxy(site, agents, site.root_token, ["vault"])
    wait_until(lambda: proxied(port, path) == ("HIT", "first"), "the secret is cached")

    site.write(path, value="second")
    wait_until(lambda: proxied(port, path) == ("HIT", "second"), "the new value is cached")
    site.api("DELETE", path)
    wait_until(lambda: proxied(port, path) == 404, "the secret is evicted")

    put(site, "fresh", "first")
    assert proxied(port, "secret/data/fresh") == ("MISS", "first")
    site.write("secret/destroy/fresh", versions=[1])
    assert proxied(port, "secret/data/fresh") == 404


def test_subscriptions_stream_through_the_proxy(site, agents):
    target = f"127.0.0.1:{start_proxy(site, agents, site.root_token, conclave())}/v1/sys/events/subscribe/kv*?json=true"

    with (
        connect(f"ws://{target}", proxy=None) as websocket,
        httpx.stream("GET", f"http://{target}", headers={"Accept": "text/event-stream"}, trust_env=False) as response,
    ):
        put(site, "streamed", "first")

        assert "secret/data/streamed" in websocket.recv(20)
        assert "secret/data/streamed" in next(line for line in response.iter_lines() if line.startswith("data:"))
        assert websocket.ping().wait(20)


def test_changes_arrive_after_the_leader_has_frozen(site, agents):
    put(site, "failover", "first")
    addresses = {"addresses": [node.address for node in site.cluster.nodes]}
    start(site, agents, site.token(EVENTS), vault=addresses, template=[value_of("failover")])
    agents.wait_for("log", "following events")
    leader, standby = site.cluster.leader(), site.cluster.standbys()[0]

    leader.send(signal.SIGSTOP)
    try:
        for value in ("second", "third"):
            body = {"value": value}
            wait_until(lambda: site.cluster.write(standby, "failover", **body)[0] == 200, "it is written")  # noqa: B023
            agents.wait_for("out", value)
    finally:
        leader.send(signal.SIGCONT)
