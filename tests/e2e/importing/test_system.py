"""Policies, mounts, namespaces, settings and kv, from a real server."""

import pytest

from tests.e2e.processes.nodes import wait_until

APP = """# Applications.
path "secret/data/*" { capabilities = ["read"] }
path "secret/data/closed" { capabilities = ["deny"] }
"""
PAGED = """path "secret/*" { capabilities = ["read", "list"] }
path "secret/metadata/*" {
  capabilities = ["list"]
  pagination_limit = 5
}
"""
NAMES = ["a", "a/b", "Case", "case", "\u00e9", "e\u0301", "with space", "large"]
TUNING = {
    "default_lease_ttl": "2h",
    "max_lease_ttl": "3h",
    "listing_visibility": "unauth",
    "audit_non_hmac_request_keys": ["a"],
    "audit_non_hmac_response_keys": ["b"],
    "passthrough_request_headers": ["X-In"],
    "allowed_response_headers": ["X-Out"],
}
LOCKOUT = {"lockout_threshold": "2", "lockout_duration": "10m"}


def fill_kv(source):
    source.write("sys/mounts/kv", type="kv", description="Plain.", config=TUNING, local=True, seal_wrap=True)
    source.write("sys/mounts/old/one", type="generic")
    source.write("sys/mounts/secret", type="kv-v2")
    wait_until(lambda: source.send("GET", "secret/config").is_success, "kv is ready")
    source.write("secret/config", max_versions=4, delete_version_after="100h")
    for name in NAMES:
        value = {"text": f"<{name}>" * (400 if name == "large" else 1), "number": 2**53, "list": [1.5, None]}
        source.write(f"kv/{name}", **value)
        source.write(f"secret/data/{name}", data=value)
    for number in range(6):
        source.write("secret/data/history", data={"text": str(number) * 600})
    source.write("secret/delete/history", versions=[4])
    source.write("secret/destroy/history", versions=[5])
    source.write("secret/metadata/history", custom_metadata={"owner": "ada"}, cas_required=True)
    source.write("secret/metadata/empty", max_versions=2)


def fill_system(source):
    source.write("sys/policies/acl/team/app", policy=APP)
    source.write("sys/policies/acl/default", policy=source.read("sys/policies/acl/default")["policy"] + "\n# Ours.")
    source.write("sys/policies/password/digits", policy='length = 23\nrule "charset" { charset = "0123456789" }')
    source.write("sys/auth/people", type="userpass", config={"token_type": "batch"})
    source.write("sys/auth/people/tune", user_lockout_config=LOCKOUT)


@pytest.fixture(scope="module")
def moved(move):
    fill_kv(move.source)
    fill_system(move.source)
    move.target.write("sys/mounts/secret", type="kv-v2")
    move.run()
    return move


def shared(old, new):
    """Return the fields of `new` that `old` has."""
    return {name: shared(old[name], new[name]) for name in old} if isinstance(old, dict) else new


def assert_same(move, path):
    old = move.source.read(path)
    assert shared(old, move.target.read(path)) == old


@pytest.mark.parametrize("name", NAMES)
def test_a_secret_has_the_same_name_and_value(moved, name):
    for path in (f"kv/{name}", f"secret/data/{name}"):
        assert moved.target.read(path) == moved.source.read(path)


@pytest.mark.parametrize(
    "path",
    [
        "secret/config",
        "secret/metadata/history",
        "secret/metadata/empty",
        "secret/data/history?version=3",
        "secret/data/history",
        "sys/policies/acl/team/app",
        "sys/policies/acl/default",
        "sys/policies/password/digits",
        "sys/mounts/kv/tune",
        "sys/auth/people/tune",
    ],
)
def test_a_record_reads_the_same(moved, path):
    assert_same(moved, path)


def test_versions_go_on(moved):
    target = moved.target
    assert [target.send("GET", f"secret/data/history?version={each}").status_code for each in (2, 4, 5)] == [404] * 3

    target.write("secret/undelete/history", versions=[4])

    assert target.read("secret/data/history?version=4")["data"] == {"text": "3" * 600}
    assert target.write("secret/data/history", data={"a": 1}, options={"cas": 6})["data"]["version"] == 7


@pytest.mark.parametrize("table", ["sys/mounts", "sys/auth"])
def test_mounts_keep_their_accessors_and_settings(moved, table):
    fields = ("type", "accessor", "description", "local", "seal_wrap", "options")
    old, new = (
        {path: [entry[name] for name in fields] for path, entry in server.read(table).items()}
        for server in (moved.source, moved.target)
    )
    for path in ("agent-registry/", "cubbyhole/", "identity/", "token/"):
        old.pop(path, None)
        new.pop(path, None)
    assert new == old


def test_the_report_counts_and_names_only_what_differs(moved):
    assert moved.report["counts"]["kv_secrets"] == 2 * len(NAMES) + 2
    assert moved.findings("secret/") == {"secret/": "it replaces an empty mount of this cluster"}
    assert moved.findings("sys/") | moved.findings("kv/") | moved.findings("auth/people/") == {}
