"""The engines consul and nomad, with the real servers. Only Vault has them built in."""

import base64
import json

import pytest

from tests.e2e.importing.accounts import differences, renew, revoke
from tests.e2e.importing.moves import started_move
from tests.support.database_servers import running
from tests.support.providers.services import MANAGEMENT_TOKEN, ConsulServer, NomadServer

pytestmark = pytest.mark.suite("import")
RECORDS = {
    "consul/roles/app": {
        "consul_policies": "reader",
        "consul_roles": "team",
        "service_identities": "web",
        "local": True,
    },
    "consul/roles/legacy": {
        "policy": base64.b64encode(b'key "" { policy = "read" }').decode(),
        "ttl": "1h",
        "max_ttl": "9h",
    },
    "consul/roles/enterprise": {"node_identities": "n1:dc1", "consul_namespace": "team", "partition": "blue"},
    "nomad/config/lease": {"ttl": "1h", "max_ttl": "9h"},
    "nomad/role/app": {"policies": "reader", "global": True},
    "nomad/role/all": {"type": "management"},
}
CREDENTIALS = ["consul/creds/app", "consul/creds/legacy", "nomad/creds/app"]


@pytest.fixture(scope="module")
def servers():
    with running(ConsulServer()) as consul, running(NomadServer()) as nomad:
        yield {"consul": consul, "nomad": nomad}


def filled(source, servers):
    for kind, server in servers.items():
        source.write(f"sys/mounts/{kind}", type=kind)
        source.write(f"{kind}/config/access", address=server.address, token=MANAGEMENT_TOKEN)
    for path, fields in RECORDS.items():
        source.write(path, **fields)


@pytest.fixture(scope="module")
def moved(tmp_path_factory, servers):
    with started_move(tmp_path_factory.mktemp("move"), "vault") as move:
        filled(move.source, servers)
        move.leases = {path: move.source.call("GET", path) for path in CREDENTIALS}
        move.run()
        yield move


def is_valid(servers, path, data):
    return servers[path.partition("/")[0]].token(data.get("token") or data["secret_id"]) is not None


@pytest.mark.parametrize("path", ["consul/config/access", "nomad/config/access", *RECORDS])
def test_settings_are_the_same(moved, path):
    assert differences(moved, path) == {}
    assert moved.findings(path.partition("/")[0]) == {}


@pytest.mark.parametrize("path", CREDENTIALS)
def test_a_lease_is_renewed_and_its_revocation_deletes_the_token(moved, servers, path):
    leased = moved.leases[path]
    assert renew(moved.target, leased, 7200) == 7200
    assert is_valid(servers, path, leased["data"])

    revoke(moved.target, leased)

    assert not is_valid(servers, path, leased["data"])


@pytest.mark.parametrize("path", CREDENTIALS)
def test_new_tokens_are_valid(moved, servers, path):
    assert is_valid(servers, path, moved.target.read(path))


def test_a_copy_has_the_roles_and_names_the_connections_that_stay_behind(tmp_path, servers):
    with started_move(tmp_path, "vault") as move:
        filled(move.source, servers)
        (tmp_path / "token").write_text(move.source.token)

        done = move.command(
            "operator",
            "import",
            "-format=json",
            f"-from={move.source.address}",
            f"-from-token-file={tmp_path / 'token'}",
        )

        assert {"consul/config/access", "nomad/config/access"} <= {
            each["path"] for each in json.loads(done.stdout)["skipped"]
        }
        assert [path for path in RECORDS if differences(move, path)] == []
