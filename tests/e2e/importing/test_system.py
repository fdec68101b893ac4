"""Policies, mounts, namespaces, settings and kv, from a real server."""

import pytest

from tests.support.harness import wait_until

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
    source.write("sys/mounts/limited", type="kv")
    source.write("sys/quotas/rate-limit/few", path="limited/", rate=2, interval=3600, block_interval=7200)
    source.write("sys/quotas/rate-limit/prefix", path="kv/busy*", rate=0.5)
    source.write("sys/quotas/config", enable_rate_limit_response_headers=True, rate_limit_exempt_paths=["limited/free"])
    source.write("sys/config/cors", allowed_origins=["https://example.org"], allowed_headers=["X-Trace"])
    source.write("sys/config/ui/headers/x-frame-options", values=["DENY"])
    source.write("sys/config/auditing/request-headers/x-trace", hmac=True)


def fill_openbao(source):
    source.write("sys/policies/acl/paged", policy=PAGED)
    source.write("sys/policies/acl/guarded", policy=APP, cas_required=True, cas=-1, expiration="2200-01-01T00:00:00Z")
    source.write("sys/namespaces/sales", custom_metadata={"owner": "ada"})
    source.write("sales/sys/namespaces/east")
    source.write("sales/east/sys/policies/acl/app", policy=APP)
    source.write("sales/east/sys/mounts/kv", type="kv")
    source.write("sales/east/kv/a", value="east")
    source.write("sys/quotas/rate-limit/sales", path="sales/", rate=1000, inheritable=True)
    return source.write("sales/sys/namespaces/api-lock/lock/east")["data"]["unlock_key"]


@pytest.fixture(scope="module")
def moved(move):
    fill_kv(move.source)
    fill_system(move.source)
    move.unlock_key = fill_openbao(move.source) if move.product == "bao" else ""
    (move.directory / "logs").mkdir()  # OpenBao would give it mode 600, which only root can enter.
    move.source.write("sys/audit/main", type="file", options={"file_path": str(move.directory / "logs/audit.log")})
    move.target.write("sys/mounts/secret", type="kv-v2")
    move.run()
    return move


def shared(old, new):
    """Return the fields of `new` that `old` has."""
    if isinstance(old, dict):
        return {name: shared(old[name], new[name]) for name in old}
    return [] if old == [] and new is None else new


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
        "sys/quotas/config",
        "sys/quotas/rate-limit/few",
        "sys/quotas/rate-limit/prefix",
        "sys/config/ui/headers/x-frame-options",
        "sys/config/auditing/request-headers",
        "sys/audit",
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
    old.pop("agent-registry/", None)
    assert new == old


def test_a_rate_limit_holds(moved):
    statuses = [moved.target.send("GET", f"limited/{name}").status_code for name in ("a", "a", "a", "free")]
    assert statuses == [404, 404, 429, 404]


def test_the_same_pages_may_call_the_api(moved):
    old, new = moved.source.read("sys/config/cors"), moved.target.read("sys/config/cors")
    assert new["allowed_origins"] == old["allowed_origins"]
    assert sorted(new["allowed_headers"]) == sorted(old["allowed_headers"])


def test_the_audit_log_goes_on_with_the_same_hashes(moved):
    hashed = moved.source.write("sys/audit-hash/main", input="only on the target")["data"]["hash"]

    moved.target.write("kv/new", value="only on the target")

    lines = (moved.directory / "logs/audit.log").read_text().splitlines()
    assert any(hashed in line and "kv/new" in line for line in lines)


def test_what_only_one_product_has(moved):
    target = moved.target
    if moved.product == "vault":
        assert_same(moved, "sys/policies/acl/default-ceiling")
        assert target.keys("sys/policies/acl") == moved.source.keys("sys/policies/acl")
        return
    for path in ("policies/acl/guarded", "namespaces/sales", "quotas/rate-limit/sales"):
        assert_same(moved, f"sys/{path}")
    token = target.write("auth/token/create", policies=["paged"])["auth"]["client_token"]
    assert [target.send("GET", f"secret/{area}/a", token=token).status_code for area in ("data", "metadata")] == [
        200,
        403,
    ]
    assert not target.send("GET", "sales/east/kv/a").is_success
    target.write("sales/sys/namespaces/api-lock/unlock/east", unlock_key=moved.unlock_key)
    assert target.read("sales/east/kv/a") == {"value": "east"}
    assert target.read("sales/east/sys/policies/acl/app")["policy"] == APP


def test_the_report_counts_and_names_only_what_differs(moved):
    is_bao, counts = moved.product == "bao", moved.report["counts"]
    assert counts["kv_secrets"] == 2 * len(NAMES) + 2 + is_bao
    assert (counts["policies"], counts.get("namespaces", 0)) == ((7, 2) if is_bao else (3, 0))
    assert sorted(moved.findings("")) == ["secret/", *["sys/policies/acl/paged"] * is_bao]
