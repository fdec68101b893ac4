"""The same requests give the same responses as on Vault, and the same tokens in the real Consul and Nomad."""

import base64
import signal

import httpx
import pytest

from tests.e2e.providers.pairs import masked, started_pair
from tests.support.certificates import CA, issue
from tests.support.database_servers import running
from tests.support.harness import wait_until
from tests.support.outside import outside_server
from tests.support.providers.services import MANAGEMENT_TOKEN, ConsulServer, NomadServer

pytestmark = pytest.mark.suite("providers")
AUTHORITY = issue("CN=Authority", None, CA)
RULES = base64.b64encode(b'key "" { policy = "read" }').decode()
UNKNOWN_TOKEN = "99999999-2222-4333-8444-555555555555"
CONSUL_ROLES = [
    {"consul_policies": "reader,writer", "ttl": "1h", "max_ttl": "2h"},
    {"policies": "reader", "lease": 50},
    {"policies": "reader", "consul_policies": "writer", "ttl": 600, "lease": 5, "max_ttl": 300},
    {"consul_roles": "team", "local": True},
    {"service_identities": ["web:dc1,dc2", "db"]},
    {"service_identities": "web:dc1,dc2"},
    {"token_type": "management"},
    {"token_type": "management", "policy": RULES, "consul_policies": "reader"},
    {"policy": RULES},
]
REJECTED_CONSUL_ROLES = [
    {},
    {"token_type": "other"},
    {"policy": "!!"},
    {"consul_policies": "missing"},
    {"consul_roles": "missing"},
    {"policy": "YQ=="},
    {"node_identities": "n1:dc1"},
    {"consul_policies": "reader", "consul_namespace": "team"},
    {"consul_policies": "reader", "partition": "team"},
]


@pytest.fixture(scope="module")
def pair(tmp_path_factory):
    with started_pair(tmp_path_factory.mktemp("pair")) as started:
        yield started


@pytest.fixture(scope="module")
def consul(pair):
    with running(ConsulServer()) as server:
        mount(pair, "consul", "consul", server.address.removeprefix("http://"))
        yield server


@pytest.fixture(scope="module")
def nomad(pair):
    with running(NomadServer()) as server:
        mount(pair, "nomad", "nomad", server.address)
        yield server


def mount(pair, path, kind, address, token=MANAGEMENT_TOKEN):
    pair.same("POST", f"sys/mounts/{path}", {"type": kind})
    pair.same("POST", f"{path}/config/access", {"address": address, "token": token})


def role_path(kind):
    return "roles/app" if kind == "consul" else "role/app"


def check_tokens(pair, server, path, secret):
    """Create, compare, renew and revoke a token on both."""
    leased = pair.same("GET", path)
    wait_until(
        lambda: all(server.token(each["data"][secret])["AccessorID"] for each in leased),
        "Consul has given legacy tokens their accessors and policies",
    )
    tokens = [masked(server.token(each["data"][secret])) for each in leased]
    ignored = dict.fromkeys(("Hash", "CreateIndex", "ModifyIndex", "CreateTime", "AccessorID"))
    assert tokens[0] | ignored == tokens[1] | ignored
    assert pair.on_leases("renew", leased, increment=30) == (200, 30)
    assert pair.on_leases("revoke", leased, sync=True) == (204, None)
    assert [server.token(each["data"][secret]) for each in leased] == [None, None]


def test_a_consul_mount_without_settings(pair):
    pair.same("POST", "sys/mounts/new", {"type": "consul"})
    for path in ("config/access", "roles?list=true", "roles/app", "creds/app"):
        pair.same("GET", f"new/{path}")
    pair.same("POST", "new/roles/app", {"consul_policies": "reader"})
    pair.same("GET", "new/creds/app")
    pair.same("LIST", "new/roles")
    pair.same("DELETE", "new/config/access")


@pytest.mark.parametrize("role", CONSUL_ROLES, ids=str)
def test_consul_tokens(pair, consul, role):
    pair.same("GET", "consul/config/access")
    pair.same("POST", "consul/roles/app", role)
    pair.same("GET", "consul/roles/app")

    check_tokens(pair, consul, "consul/creds/app", "token")


@pytest.mark.parametrize("role", REJECTED_CONSUL_ROLES, ids=str)
def test_consul_roles_that_give_no_token(pair, consul, role):
    before = consul.accessors()
    pair.same("DELETE", "consul/roles/app")
    pair.same("POST", "consul/roles/app", role)
    pair.same("GET", "consul/roles/app")

    assert pair.same("GET", "consul/creds/app")[1]["errors"]
    assert consul.accessors() == before


def test_a_consul_lease_without_its_role_is_revoked_but_not_renewed(pair, consul):
    pair.same("POST", "consul/roles/app", {"consul_policies": "reader"})
    leased = pair.same("GET", "consul/creds/app")
    pair.same("DELETE", "consul/roles/app")

    assert pair.on_leases("renew", leased) == (400, None)
    assert pair.on_leases("revoke", leased, sync=True) == (204, None)
    assert consul.token(leased[1]["data"]["token"]) is None


def test_nomad_settings(pair, nomad):
    pair.same("POST", "sys/mounts/settings", {"type": "nomad"})
    certificates = {"ca_cert": AUTHORITY.pem, "client_cert": AUTHORITY.pem, "client_key": AUTHORITY.key_pem}
    for path, bodies in {
        "config/access": [
            {"address": nomad.address, "token": MANAGEMENT_TOKEN, "max_token_name_length": 64},
            certificates,
            dict.fromkeys(certificates, ""),
        ],
        "config/lease": [{"ttl": 60, "max_ttl": "1h"}, {"ttl": 70}],
        "role/app": [
            {},
            {"type": "other"},
            {"type": "management"},
            {"policies": "a,b", "global": True},
            {"type": "management"},
            {"type": "management", "policies": ""},
            {"policies": ["c"]},
        ],
    }.items():
        for body in bodies:
            pair.same("POST", f"settings/{path}", body)
            pair.same("GET", f"settings/{path}")
        pair.same("LIST", "settings/role")
        pair.same("DELETE", f"settings/{path}")
        pair.same("GET", f"settings/{path}")


@pytest.mark.parametrize("role", [{"policies": "reader"}, {"policies": "a,b", "global": True}, {"type": "management"}])
def test_nomad_tokens(pair, nomad, role):
    pair.same("DELETE", "nomad/role/app")
    pair.same("GET", "nomad/creds/app")
    pair.same("POST", "nomad/role/app", role)
    pair.same("POST", "nomad/config/lease", {"ttl": 600, "max_ttl": 900})

    check_tokens(pair, nomad, "nomad/creds/app", "secret_id")


@pytest.mark.parametrize("kind", ["consul", "nomad"])
def test_a_wrong_or_missing_management_token(pair, kind, request):
    address = request.getfixturevalue(kind).address
    mount(pair, f"wrong-{kind}", kind, address, UNKNOWN_TOKEN)
    pair.same("POST", f"wrong-{kind}/{role_path(kind)}", {"policies": "reader"})

    assert "403" in pair.same("GET", f"wrong-{kind}/creds/app")[1]["errors"][0]
    words = "Token not provided and failed to bootstrap ACLs"
    pair.same("POST", f"wrong-{kind}/config/access", {"address": address, "token": ""}, words=words)


@pytest.mark.parametrize(("kind", "server_type"), [("consul", ConsulServer), ("nomad", NomadServer)])
def test_a_new_cluster_is_bootstrapped(pair, kind, server_type):
    conclave = pair.servers[1]
    with running(server_type(is_bootstrapped=False)) as server:
        conclave.write(f"sys/mounts/first-{kind}", type=kind)
        conclave.write(f"first-{kind}/config/access", address=server.address)
        conclave.write(f"first-{kind}/{role_path(kind)}", policies="global-management")

        data = conclave.read(f"first-{kind}/creds/app")

        assert server.token(data.get("token") or data["secret_id"])


@pytest.mark.parametrize("kind", ["consul", "nomad"])
def test_a_token_is_deleted_if_the_node_dies_before_the_response(tmp_path, kind, request):
    server, created = request.getfixturevalue(kind), set()
    with started_pair(tmp_path) as own:
        conclave = own.servers[1]

        def relay(asked):
            query = "".join(f"?{name}={value}" for name, value in asked.query.items())
            response = server.call(asked.method, asked.path.removeprefix("/v1/") + query, asked.body)
            if asked.method == "PUT":
                created.add(response.json()["AccessorID"])
                conclave.node.process.send_signal(signal.SIGKILL)
            return response.status_code, response.content

        with outside_server(relay) as proxy:
            mount(own, kind, kind, proxy.address)
            conclave.write(f"{kind}/{role_path(kind)}", policies="reader")
            with pytest.raises(httpx.TransportError):
                conclave.send("GET", f"{kind}/creds/app")
            conclave.node.process.wait(30)
            assert created & server.accessors()

            conclave.start()

            wait_until(lambda: not created & server.accessors(), "the token is deleted")
