"""The methods github and okta: the same requests to Vault, its snapshot, and pushes through a standby of a real cluster.

Nobody logs in with okta at Vault, which cannot be given the address of a mock.
"""

import json
import subprocess
import time

import pytest

from conclave.core.node.forwarding import HOLD_SECONDS_MAX
from tests.e2e.importing.moves import started_move
from tests.support.harness import conclave, environment, started
from tests.support.providers.github import ACME, OTHER, TOKEN, github_server, team
from tests.support.providers.okta import API_TOKEN, PASSWORD, PUSH, USER, okta_server

pytestmark = pytest.mark.suite("providers")
RECORDS = {
    "auth/github/map/teams/Platform-Team": {"value": "deploy, logs"},
    "auth/github/map/teams/admins": {"value": "admin"},
    "auth/github/map/teams/default": {"value": "all"},
    "auth/github/map/users/ada": {"value": "own"},
    "auth/okta/config": {"org_name": "acme", "base_url": "okta.invalid", "api_token": API_TOKEN, "ttl": "1h"},
    "auth/okta/groups/Berlin/Ops": {"policies": "Deploy,b,b"},
    "auth/okta/users/Ada@acme.example": {"groups": "On-Call,b", "policies": "z,a"},
}
READS = [
    *(("GET", path.lower() if "github" in path else path) for path in RECORDS),
    ("GET", "auth/github/config"),
    ("GET", "auth/github/map/teams"),
    ("GET", "auth/okta/users/ada@acme.example"),
    ("GET", "auth/okta/verify/unknown"),
    *(("LIST", f"auth/{path}") for path in ("github/map/teams", "github/map/users", "okta/users", "okta/groups")),
]


@pytest.fixture
def github():
    with github_server() as server:
        server.teams[:0] = [team(f"team-{number}") for number in range(120)]
        yield server


@pytest.fixture
def move(tmp_path):
    with started_move(tmp_path, "vault") as both:
        yield both


def fill(server, github):
    for kind in ("github", "okta"):
        server.write(f"sys/auth/{kind}", type=kind)
    server.write("auth/github/config", organization="acme", base_url=github.address, ttl="1h")
    for path, fields in RECORDS.items():
        server.write(path, **fields)


def results(server, requests):
    found = {}
    for method, path in requests:
        response = server.send(method, path)
        data = response.json().get("data") or {}
        data.pop("token_strictly_bind_ip", None)  # OpenBao's
        found[method, path] = (
            response.status_code,
            {**data, **({"keys": sorted(data["keys"])} if "keys" in data else {})},
        )
    return found


def log_in(server, token=TOKEN):
    return server.send("POST", "auth/github/login", {"token": token}, "")


def login_results(server, github):
    github.organizations = [OTHER, ACME]
    auth = log_in(server).json()["auth"]
    renewed = server.call("POST", "auth/token/renew-self", {}, auth["client_token"])["auth"]
    alias = server.read(f"identity/entity/id/{auth['entity_id']}")["aliases"][0]
    found = [
        {name: each[name] for name in ("policies", "metadata", "lease_duration", "renewable")}
        for each in (auth, renewed)
    ]
    found += [
        server.read("auth/token/lookup-self", auth["client_token"])["display_name"],
        alias["name"],
        alias["metadata"] or {},
    ]
    found.append(log_in(server, "wrong").is_error)
    github.organizations = [OTHER]
    return [
        *found,
        log_in(server).json()["errors"],
        server.send("POST", "auth/token/renew-self", {}, auth["client_token"]).is_error,
    ]


def test_the_same_requests_give_the_same_results_as_on_vault(move, github):
    found = []
    for server in (move.target, move.source):
        fill(server, github)
        missing = [("GET", "auth/github/map/teams/nobody"), ("GET", "auth/okta/groups/nobody")]
        found.append((results(server, READS + missing), login_results(server, github)))

    assert found[0][0] == found[1][0]
    assert found[0][1] == found[1][1]


def test_a_snapshot_brings_records_and_renewable_tokens(move, github):
    fill(move.source, github)
    token = log_in(move.source).json()["auth"]["client_token"]

    move.run()

    assert move.findings("auth/") == {}
    assert results(move.target, READS) == results(move.source, READS)
    assert move.target.call("POST", "auth/token/renew-self", {}, token)["auth"]["lease_duration"] == 3600
    with okta_server() as okta:
        move.target.write("auth/okta/config", base_url=okta.address)
        assert "deploy" in move.target.write(f"auth/okta/login/{USER}", password=PASSWORD)["auth"]["policies"]


def test_a_running_vault_is_copied_without_the_api_token(move, github):
    fill(move.source, github)
    file = move.directory / "token"
    file.write_text(move.source.token)

    done = move.command(
        "operator", "import", "-format=json", f"-from={move.source.address}", f"-from-token-file={file}"
    )

    assert done.returncode == 0, done.stderr
    move.report = json.loads(done.stdout)
    assert results(move.target, READS[1:]) == results(move.source, READS[1:])
    assert move.target.read(READS[0][1]) == {"key": "platform-team", "value": "deploy, logs"}  # by its listed name
    assert move.findings("auth/github") == {}
    assert "api_token" in move.findings("auth/")["auth/okta/config"]


def test_both_commands_log_in_through_a_standby_with_a_push_that_takes_long(tmp_path, github):
    with started(tmp_path) as cluster, okta_server() as okta:
        standby = cluster.standbys()[0]
        okta.factors, okta.push_result, okta.number = [PUSH], "WAITING", 92
        for kind, config in {
            "okta": {"org_name": "acme", "base_url": okta.address},
            "github": {"organization": "acme", "base_url": github.address},
        }.items():
            standby.request("POST", f"sys/auth/{kind}", {"type": kind}, cluster.token)
            standby.request("POST", f"auth/{kind}/config", config, cluster.token)
        variables = environment(tmp_path, VAULT_ADDR=standby.address, VAULT_AUTH_GITHUB_TOKEN=TOKEN)

        def start(*words):
            return [
                subprocess.Popen(
                    [*program, "login", "-token-only", *words],
                    env=variables,
                    stdout=subprocess.PIPE,
                    stderr=subprocess.PIPE,
                    text=True,
                )
                for program in (conclave(), ["vault"])
            ]

        waiting = start("-method=okta", f"username={USER}", f"password={PASSWORD}")
        prompts = [each.stderr.readline() for each in waiting]
        meanwhile = [each.communicate(timeout=30) for each in start("-method=github")]
        time.sleep(HOLD_SECONDS_MAX)  # The person is slower than any other request may be.
        okta.push_result = "SUCCESS"

        assert prompts == ['In Okta Verify, tap the number "92"\n'] * 2
        assert [out[:4] for out, _ in meanwhile + [each.communicate(timeout=30) for each in waiting]] == ["hvs."] * 4
        assert [each.path for each in okta.asked].count("/api/v1/authn") == 2
