"""Tokens, their roles, cubbyholes and wrapped responses. `tests/methods/test_token_import.py` has the odd records."""

from datetime import datetime
from types import SimpleNamespace

import pytest

POLICY = 'path "auth/token/create" { capabilities = ["update"] }\npath "sys/mounts" { capabilities = ["read"] }'
ROLES = {
    "ci": {"allowed_policies": ["app"], "orphan": True, "path_suffix": "build/nightly", "token_period": 7200},
    "old": {"period": 3600, "explicit_max_ttl": 9000, "bound_cidrs": ["127.0.0.1/32"], "token_num_uses": 90},
    "far": {"token_bound_cidrs": ["10.0.0.0/8"], "disallowed_policies_glob": ["x*"], "allowed_entity_aliases": ["a"]},
    "jobs": {"token_type": "batch", "orphan": True, "renewable": False, "token_no_default_policy": True},
}
KINDS = {
    "plain": {"meta": {"host": "é"}, "display_name": "web", "explicit_max_ttl": "20h"},
    "periodic": {"period": "5h"},
    "chosen": {"id": "chosen-by-hand"},
    "unrenewable": {"renewable": False},
    "counted": {"num_uses": 2},
    "second root": {"policies": ["root"], "ttl": ""},
    "batch": {"type": "batch", "meta": {"job": "7"}},
    **{f"role {name}": {"role": name} for name in ROLES},
}
COMPARED = [*KINDS, "renewed", "login", "child", "batch child", "root"]
WRAPPED = {"X-Vault-Wrap-TTL": "1h"}


def create(server, token=None, role="", namespace="", **fields):
    path = f"{namespace}auth/token/create/{role}".rstrip("/")
    return server.call("POST", path, {"policies": ["app"], "ttl": "8h", **fields}, token)["auth"]["client_token"]


def status(server, token, path="sys/mounts"):
    return server.send("GET", path, token=token).status_code


def described(server, token):
    found = server.write("auth/token/lookup", token=token)["data"]
    # The source shows the id within a long token to an operator, and only the second of some times.
    # It issues the lease after the token, sometimes in the next second. Conclave has one time for both.
    issued = found.get("issue_time") and datetime.fromisoformat(found["issue_time"]).timestamp()
    times = {
        "issue_time": issued and 0 <= issued - found["creation_time"] < 2,
        "last_renewal": (found.get("last_renewal") or "")[:19],
    }
    return found | times | {"id": "", "ttl": bool(found["ttl"]), "external_namespace_policies": None}


def fill_namespace(source):
    source.write("sys/namespaces/team")
    source.write("team/sys/policies/acl/app", policy=POLICY)
    above = create(source, policies=["root"])
    source.call("POST", "team/cubbyhole/note", {"from": "above"}, above)
    service, batch = (create(source, above, namespace="team/", type=kind) for kind in ("service", "batch"))
    return {"above": above, "team": service, "team batch": batch}


@pytest.fixture(scope="module")
def moved(move):
    source = move.source
    source.write("sys/policies/acl/app", policy=POLICY)
    for name, fields in ROLES.items():
        source.write(f"auth/token/roles/{name}", **fields)
    held = {name: create(source, **fields) for name, fields in KINDS.items()}
    source.write("sys/rotate")
    source.write("sys/auth/userpass", type="userpass")
    source.write("auth/userpass/users/ada", password="secret", token_policies=["app"], token_ttl=600)
    held["login"] = source.call("POST", "auth/userpass/login/ada", {"password": "secret"}, "")["auth"]["client_token"]
    held |= {name: create(source) for name in ("parent", "renewed", "revoked")} | {"root": source.token}
    held |= {"child": create(source, held["parent"]), "batch child": create(source, held["parent"], type="batch")}
    source.write("auth/token/renew", token=held["renewed"], increment="30h")
    source.write("auth/token/revoke", token=held["revoked"])
    for name in ("plain", "chosen", "root"):
        source.call("POST", "cubbyhole/notes/one", {"of": name}, held[name])
    wrappers = {
        form: source.call("POST", "sys/wrapping/wrap", {"n": 1}, **WRAPPED, **headers)["wrap_info"]["token"]
        for form, headers in {"plain": {}, "jwt": {"X-Vault-Wrap-Format": "jwt"}}.items()
    }
    login = source.call("POST", "auth/userpass/login/ada", {"password": "secret"}, "", **WRAPPED)
    wrappers["login"] = login["wrap_info"]["token"]
    if move.product == "bao":
        held |= fill_namespace(source)
    move.run()
    return SimpleNamespace(**vars(move), findings=move.findings, held=held, wrappers=wrappers)


def test_the_report_counts_the_tokens_and_contains_none(moved):
    in_namespaces = moved.product == "bao"
    assert moved.report["counts"]["tokens"] == len(moved.source.keys("auth/token/accessors")) + in_namespaces
    assert moved.findings("auth/") == moved.findings("cubbyhole/") == {}
    assert "root tokens keep working" in moved.report["notices"][0]
    assert not [text for text in (*moved.held.values(), *moved.wrappers.values()) if text in str(moved.report)]


@pytest.mark.parametrize("name", COMPARED)
def test_a_token_has_the_same_description(moved, name):
    assert described(moved.target, moved.held[name]) == described(moved.source, moved.held[name])


@pytest.mark.parametrize("name", ROLES)
def test_a_role_has_the_same_settings(moved, name):
    path = f"auth/token/roles/{name}"
    on_target, on_source = ({k: v for k, v in each.read(path).items() if v} for each in (moved.target, moved.source))
    assert on_target == on_source


def test_accessors_and_leases_of_tokens_keep_their_ids(moved):
    leases = "sys/leases/lookup/auth/token/create"
    assert moved.target.keys(leases) == moved.source.keys(leases)
    assert set(moved.target.keys("auth/token/accessors")) > set(moved.source.keys("auth/token/accessors"))


def test_restrictions_still_apply(moved):
    names = ("plain", "batch", "role old", "role far", "revoked", "counted", "counted", "counted")
    assert [status(moved.target, moved.held[name]) for name in names] == [200, 200, 200, 403, 403, 200, 200, 403]
    assert status(moved.target, moved.held["plain"], "sys/auth") == 403


@pytest.mark.parametrize(
    ("name", "seconds"), [("periodic", 18000), ("role ci", 7200), ("renewed", 108000), ("login", 600)]
)
def test_a_token_renews_as_before(moved, name, seconds):
    auth = moved.target.call("POST", "auth/token/renew-self", token=moved.held[name])["auth"]
    assert (auth["lease_duration"], auth["client_token"]) == (seconds, moved.held[name])


def test_children_end_with_their_parent(moved):
    children = [moved.held["child"], moved.held["batch child"]]
    assert [status(moved.target, each) for each in children] == [200, 200]
    moved.target.write("auth/token/revoke", token=moved.held["parent"])
    assert [status(moved.target, each) for each in children] == [403, 403]


@pytest.mark.parametrize("name", ["plain", "chosen", "root"])
def test_a_cubbyhole_stays_with_its_token(moved, name):
    assert moved.target.read("cubbyhole/notes/one", moved.held[name]) == {"of": name}


@pytest.mark.parametrize("form", ["plain", "jwt"])
def test_a_wrapped_response_opens_once(moved, form):
    token = moved.wrappers[form]
    found = [each.write("sys/wrapping/lookup", token=token)["data"] for each in (moved.target, moved.source)]
    assert found[0] == found[1]
    assert moved.target.call("POST", "sys/wrapping/unwrap", token=token)["data"] == {"n": 1}
    assert moved.target.send("POST", "sys/wrapping/unwrap", token=token).status_code == 400


def test_a_wrapped_login_gives_a_working_token(moved):
    auth = moved.target.write("sys/wrapping/unwrap", token=moved.wrappers["login"])["auth"]
    assert status(moved.target, auth["client_token"]) == 200


def test_tokens_of_a_namespace_stay_there_and_end_with_their_parent_above(moved):
    tokens = [text for name, text in moved.held.items() if name.startswith("team")]
    assert len(tokens) == (2 if moved.product == "bao" else 0)
    for token in tokens:
        assert [status(moved.target, token, path) for path in ("team/sys/mounts", "sys/mounts")] == [200, 403]
        assert moved.target.read("team/cubbyhole/note", moved.held["above"]) == {"from": "above"}
    moved.target.write("auth/token/revoke", token=moved.held.get("above", "none"))
    assert {status(moved.target, token, "team/sys/mounts") for token in tokens} <= {403}


def test_deleting_the_imported_keys_ends_only_the_old_batch_tokens(moved):
    tokens = [moved.held["batch"], moved.held["plain"], create(moved.target, type="batch")]
    assert moved.target.read("auth/token/imported-keys").keys() == {"import_time", "expire_time"}
    assert [status(moved.target, each) for each in tokens] == [200, 200, 200]
    moved.target.call("DELETE", "auth/token/imported-keys")
    assert [status(moved.target, each) for each in tokens] == [403, 200, 200]
    assert moved.target.send("GET", "auth/token/imported-keys").status_code == 404
