"""Users and AppRoles. The methods that need another server are in `test_external_logins.py`."""

import json

import pytest

ROLES = {
    "web": {
        "token_policies": ["app"],
        "token_ttl": "1h",
        "token_max_ttl": "9h",
        "secret_id_ttl": "5h",
        "secret_id_bound_cidrs": ["127.0.0.0/8", "10.1.2.3/32"],
    },
    "Older": {"policies": ["app"], "period": "2h", "role_id": "a chosen/id é", "local_secret_ids": True},
    "open": {"bind_secret_id": False, "token_bound_cidrs": ["127.0.0.1"], "token_type": "batch"},
    "changed": {"token_num_uses": 9, "token_no_default_policy": True, "token_explicit_max_ttl": "3h"},
}
USERS = {
    "Ada": {"token_policies": ["app"], "token_ttl": "1h", "token_bound_cidrs": ["127.0.0.0/8"]},
    "older": {"policies": ["app"], "ttl": "2h", "max_ttl": "1h", "bound_cidrs": ["127.0.0.1"]},
}
PASSWORD = " pässword ".ljust(71)
"""It has 72 bytes: the source ignores further ones."""
SECRET_IDS = {
    "plain": ("web", {"metadata": json.dumps({"host": "é"}), "token_bound_cidrs": ["127.0.0.1/32"]}),
    "counted": ("web", {"num_uses": 3}),
    "elsewhere": ("web", {"cidr_list": ["127.9.0.0/16"]}),
    'a/b "c" é\u200b': ("web", {}),
    "local": ("Older", {}),
    "first": ("changed", {}),
    "second": ("changed", {}),
    "third": ("changed", {}),
}
APPROLE = "auth/approle/role"


@pytest.fixture(scope="module")
def moved(move):
    source = move.source
    for method in ("userpass", "approle"):
        source.write(f"sys/auth/{method}", type=method)
    for name, fields in USERS.items():
        source.write(f"auth/userpass/users/{name}", password=PASSWORD, **fields)
    for name, fields in ROLES.items():
        source.write(f"{APPROLE}/{name}", **fields)
    for text, (role, fields) in SECRET_IDS.items():
        source.write(f"{APPROLE}/{role}/custom-secret-id", secret_id=text, **fields)
    assert machine(source, "web", "counted").is_success
    move.run()
    return move


def machine(server, role, secret_id):
    body = {**server.read(f"{APPROLE}/{role}/role-id"), "secret_id": secret_id}
    return server.send("POST", "auth/approle/login", body, token="")


def granted(response):
    auth = response.raise_for_status().json()["auth"]
    return {name: auth[name] for name in ("token_policies", "metadata", "lease_duration", "token_type", "renewable")}


def set_fields(data):
    return {name: value for name, value in data.items() if value}


def test_the_report_counts_everything_and_has_no_findings(moved):
    counts = {"userpass_users": len(USERS), "approle_roles": len(ROLES), "approle_secret_ids": len(SECRET_IDS)}
    assert moved.report["counts"].items() >= counts.items()
    assert moved.findings("auth/userpass/") | moved.findings("auth/approle/") == {}


@pytest.mark.parametrize(
    "path", [*(f"auth/userpass/users/{name}" for name in USERS), *(f"{APPROLE}/{name}" for name in ROLES)]
)
def test_a_user_or_role_has_the_same_fields(moved, path):
    assert set_fields(moved.target.read(path)) == set_fields(moved.source.read(path))


@pytest.mark.parametrize("name", USERS)
def test_a_user_logs_in_with_the_old_password_only(moved, name):
    def login(server, password):
        return server.send("POST", f"auth/userpass/login/{name}", {"password": password}, token="")

    assert granted(login(moved.target, PASSWORD)) == granted(login(moved.source, PASSWORD))
    assert login(moved.target, PASSWORD + "more").is_success == login(moved.source, PASSWORD + "more").is_success
    assert login(moved.target, "wrong").status_code == 400


@pytest.mark.parametrize("text", ["plain", "counted", "elsewhere", "local"])
def test_a_secret_id_is_found_by_its_text_and_its_accessor(moved, text):
    role = f"{APPROLE}/{SECRET_IDS[text][0]}"
    before = moved.source.write(f"{role}/secret-id/lookup", secret_id=text)["data"]
    accessor = before["secret_id_accessor"]

    assert moved.target.write(f"{role}/secret-id/lookup", secret_id=text)["data"] == before
    assert moved.target.write(f"{role}/secret-id-accessor/lookup", secret_id_accessor=accessor)["data"] == before
    assert moved.target.keys(f"{role}/secret-id") == moved.source.keys(f"{role}/secret-id")


@pytest.mark.parametrize(
    ("role", "text"), [("web", "plain"), ("web", 'a/b "c" é\u200b\n'), ("Older", "local"), ("open", "")]
)
def test_a_machine_logs_in_with_its_old_ids(moved, role, text):
    assert granted(machine(moved.target, role, text)) == granted(machine(moved.source, role, text))


def test_a_secret_id_keeps_its_restrictions(moved):
    assert [machine(moved.target, "web", "counted").is_success for _ in range(3)] == [True, True, False]
    assert not machine(moved.target, "web", "elsewhere").is_success
    assert not machine(moved.target, "web", "local").is_success


def test_an_old_secret_id_cannot_be_registered_again(moved):
    response = moved.target.send("POST", f"{APPROLE}/web/custom-secret-id", {"secret_id": "plain"})
    assert response.json()["errors"] == ["SecretID is already registered"]


def test_old_secret_ids_work_until_they_or_their_role_are_removed(moved):
    target, role = moved.target, f"{APPROLE}/changed"
    target.write(role, token_ttl="1h", role_id="another")
    target.write(f"{role}/secret-id/destroy", secret_id="first")
    accessor = target.write(f"{role}/secret-id/lookup", secret_id="second")["data"]["secret_id_accessor"]
    target.write(f"{role}/secret-id-accessor/destroy", secret_id_accessor=accessor)
    target.write("auth/approle/tidy/secret-id")
    assert [machine(target, "changed", text).is_success for text in ("first", "second", "third")] == [
        False,
        False,
        True,
    ]

    target.call("DELETE", role)
    target.write(role, role_id="another")
    assert not machine(target, "changed", "third").is_success
