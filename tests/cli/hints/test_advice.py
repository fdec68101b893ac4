"""The next step after a failed request, with a real server."""

import pytest

from tests.support.servers import free_port

pytestmark = pytest.mark.servers
POLICY = """
path "two/data/*" { capabilities = ["read"] }
path "two/metadata/*" { capabilities = ["list"] }
path "two/config" { capabilities = ["create", "update"], denied_parameters = { max_versions = [] } }
"""


def limit(served, *flags):
    served("policy", "write", "reader", "-", stdin=POLICY)
    served.set(BAO_TOKEN=served("token", "create", "-policy=reader", "-field=token", *flags).out)


@pytest.mark.parametrize("line", ["kv get tow/web", "read tow/web", "list tow", "write tow/web a=1"])
def test_a_mistyped_mount_gets_the_nearest_one(served, line):
    done = served(*line.split())

    assert done.code == 2
    assert 'Nothing is mounted at tow/ that this token can use.\nDid you mean "two/"?' in done.err


def test_a_hidden_mount_is_neither_suggested_nor_told_from_a_missing_one(served):
    limit(served)

    hidden, missing = (served("kv", "get", f"{name}/a").err for name in ("one", "oen"))

    assert (hidden.replace("one", "oen"), "one/" in missing) == (missing, False)


@pytest.mark.parametrize(("token", "advice"), [("", "You have no token"), ("hvs.old", "It comes from BAO_TOKEN")])
@pytest.mark.parametrize("line", ["kv get two/web", "token lookup", "operator raft snapshot save -"])
def test_a_user_without_a_valid_token_learns_where_to_log_in(served, single, token, advice, line, tmp_path):
    served.set(BAO_TOKEN=token)

    done = served(*line.replace(" -", f" {tmp_path}/file").split())

    assert (done.code, "permission denied" in done.err, advice in done.err) == (2, True, True)
    assert f"`conclave login -address={single.nodes[0].address}`" in done.err


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("kv scan two", 'lacks the capability "scan" at two/metadata/. Ask an administrator'),
        ("kv put two/web a=1", 'lacks the capability "create" or "update" at two/data/web.'),
        ("recover -snapshot-id=1 two/data/web", 'lacks the capability "recover" at two/data/web.'),
        ("audit list", 'lacks the capability "read" and "sudo" at sys/audit.'),
        ("write two/config max_versions=1", "a rule about parameters"),
        ("login -method=userpass username=a password=b", "has this auth method at auth/userpass/"),
    ],
)
def test_a_denial_names_its_cause(served, line, advice):
    limit(served)

    assert advice in served(*line.split()).err


def test_a_denial_from_another_route_is_not_called_a_missing_grant(served):
    text = 'path "sys/*" { capabilities = ["read"] }\npath "sys/policy/*" { capabilities = ["deny"] }'
    served("policy", "write", "routes", "-", stdin=text)
    served.set(BAO_TOKEN=served("token", "create", "-policy=routes", "-field=token").out)

    shown = served("policy", "read", "default").err

    assert "permission denied: a rule for another route" in shown
    assert ("administrator can find the rule with `conclave policy explain`" in shown, "lacks" in shown) == (
        True,
        False,
    )


def test_advice_spends_no_use_of_a_token(served):
    limit(served, "-use-limit=2")

    assert 'needs the capability "scan"' in served("kv", "scan", "two").err
    assert served("token", "lookup").code == 0


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("write auth/token/roles/a alowed_policies=b", 'Did you mean "allowed_policies"?'),
        ("write sys/policies/acl/a polcy=b", 'Did you mean "policy"?'),
        ("token create -field=token_acessor", 'Did you mean "token_accessor"?'),
        ("write auth/token/rolse/a b=c", "auth/token/` lists the paths"),
    ],
)
def test_a_mistyped_field_or_route_gets_advice(served, line, advice):
    assert advice in served(*line.split()).err


def test_a_wrong_address_gets_advice(served, single):
    address = single.nodes[0].address

    assert f"Use the address {address}" in served("read", f"-address={address.replace('http', 'https')}", "a").err
    assert "is the right server" in served("status", f"-address=http://127.0.0.1:{free_port()}").err


@pytest.mark.parametrize(
    ("line", "code", "advice"),
    [
        ("kv get -namespace=shpo two/web", 2, "There is no namespace shpo/."),
        ("read -namespace=shpo one/web", 2, "There is no namespace shpo/."),
        ("secrets enable kv2", 2, 'Did you mean "kv-v2"?'),
        ("auth enable userpas", 2, 'Did you mean "userpass"?'),
        ("secrets enable userpass", 2, "`conclave plugin list"),
        ("login -method=userpas", 1, 'Did you mean "userpass"?'),
        ("policy read defualt", 2, 'Did you mean "default"?'),
        ("write identity/group/name/team policies=default,defualt", 0, 'there is no policy "defualt".'),
        ("write auth/token/roles/a token_period=1hr", 2, "A duration looks like"),
        ("token create -ttl=1hr", 1, "A duration looks like"),
        ("delete sys/policies/acl/defualt", 0, 'Nothing matched: sys/policies/acl/ has no entry "defualt".'),
        ("kv list /", 2, "It can use: "),
        ("kv list two/shpo", 2, 'Did you mean "two/shop"?'),
        ("kv patch two/shop/bd a=1", 2, 'is missing or deleted.\nDid you mean "two/shop/db"?'),
    ],
)
def test_a_mistyped_word_gets_a_next_step(served, line, code, advice):
    served("kv", "put", "two/shop/db", "a=1")

    done = served(*line.split())

    assert (done.code, advice in done.err) == (code, True), done.err


def test_correct_names_get_no_warning(served):
    policy = served("policy", "write", "reader", "-", stdin=POLICY)
    written = served("write", "identity/group/name/Staff", "policies=Reader, default")
    deleted = served("delete", "identity/group/name/staff")
    listed = served("secrets", "list", "-namespace=/")

    assert {(each.code, each.err) for each in (policy, written, deleted, listed)} == {(0, "")}


def test_a_script_gets_only_the_words_of_vault(served):
    served.unset("CONCLAVE_ADVICE")

    assert served("read", "tow/web").err == "No value found at tow/web\n"
    assert served("kv", "delete", "two/absent").err == ""


def test_a_dotenv_file_in_place_of_json_leads_to_the_import(served):
    assert "conclave kv import" in served("kv", "put", "two/x", "-", stdin="A=b\n").err


def test_a_pair_in_place_of_an_object_leads_to_json(served):
    served("auth", "enable", "jwt")

    assert 'standard input: {"bound_claims": {' in served("write", "auth/jwt/role/x", "bound_claims=repository=a/b").err


@pytest.mark.parametrize(("sent", "flag"), [("secret_shares", "-recovery-shares"), ("recovery_shares", "-key-shares")])
def test_shares_for_another_kind_of_seal_lead_to_the_right_flags(shell, server, sent, flag):
    server.respond("GET /v1/sys/seal-status", body={"type": "x", "sealed": True})
    server.respond("PUT /v1/sys/init", 400, {"errors": [f"parameters {sent} not applicable to seal type x"]})

    assert f"Use {flag}" in shell("operator", "init", "-key-shares=5", "-key-threshold=3").err
