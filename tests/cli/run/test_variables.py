import pytest

from conclave.cli.run.platforms import native
from conclave.cli.run.variables import VARIABLE_BYTES_MAX, Variable, check, inherited, merged, warnings_about
from conclave.client.errors import CommandError
from conclave.client.settings import Settings
from conclave.formats.documents.json_text import parse_json

TOKEN = "hvs.0123456789abcdefghij"
DANGEROUS = """PATH LD_PRELOAD LD_AUDIT DYLD_INSERT_LIBRARIES BASH_ENV BASH_FUNC_ls%% IFS PYTHONPATH NODE_OPTIONS PERL5OPT
    _JAVA_OPTIONS GIT_SSH_COMMAND SSH_ASKPASS https_proxy HTTPS_PROXY NPM_CONFIG_SCRIPT_SHELL SSL_CERT_FILE VAULT_ADDR"""


def variables_of(path, fields, allowed):
    variables = [Variable(key, value, key, path) for key, value in fields.items()]
    check(variables, allowed)
    return merged(variables)


def test_names_that_differ_in_case_are_one_variable_on_windows(monkeypatch):
    monkeypatch.setattr(native, "IGNORES_CASE", True)
    variables = [Variable(name, name, name, "p") for name in ("Username", "username")]

    assert merged(variables, {b"USERNAME": b"me"}) == {b"username": b"username"}
    assert "rename=username:NAME" in next(warnings_about(variables))
    with pytest.raises(CommandError, match="-allow=PATH"):
        variables_of("p", {"path": "."}, [])


def test_other_types_become_json_with_all_digits():
    fields = parse_json('{"n": 12345678901234567890123, "f": 1.50, "o": {"a": [true, null, "é&"]}, "none": null}')

    values = [each.decode() for each in variables_of("p", fields, []).values()]

    assert values == ["12345678901234567890123", "1.50", '{"a":[true,null,"é&"]}', "null"]


@pytest.mark.parametrize("name", DANGEROUS.split())
def test_a_dangerous_name_must_be_allowed_by_name(name):
    with pytest.raises(CommandError, match=f"-allow={name}"):
        variables_of("p", {name: "x"}, ["OTHER", "*"])

    assert variables_of("p", {name: "x"}, [name]) == {name.encode(): b"x"}


@pytest.mark.parametrize("name", ["path", "env", "DB_PATH", "LDAP_URL", "NODE_ENV", "GIT_TOKEN", "a.b-c d", "größe"])
def test_a_harmless_name_is_kept(name):
    assert variables_of("p", {name: ""}, []) == {name.encode(): b""}


@pytest.mark.parametrize(
    "fields", [{"": ""}, {"PATH=": ""}, {"a\0": ""}, {"a": "\0"}, {"a": "\ud800"}, {"a": "x" * VARIABLE_BYTES_MAX}]
)
def test_what_no_environment_can_hold_is_rejected_without_its_value(fields):
    with pytest.raises(CommandError, match="of secret/app") as raised:
        variables_of("secret/app", {key: f"hunter2{value}" for key, value in fields.items()}, list(fields))

    assert "hunter2" not in str(raised.value)


def test_no_inherited_variable_holds_a_token():
    given = {"BAO_TOKEN": TOKEN, "HEADER": f"Bearer {TOKEN}", "VAULT_TOKEN": "root", "MY_TOKEN": "root", "USER": "root"}

    assert inherited(given | {"VAULT_MFA": "id:1"}, Settings(token=TOKEN), passes_token=False) == {b"USER": b"root"}


def test_a_passed_token_comes_with_its_own_server_only():
    given = dict.fromkeys(
        ("BAO_ADDR", "BAO_TOKEN", "CONCLAVE_SERVER", "VAULT_AGENT_ADDR", "VAULT_NAMESPACE", "VAULT_SKIP_VERIFY"),
        "other",
    )

    passed = inherited(given, Settings("https://own", "t"), passes_token=True)

    assert passed == {
        b"VAULT_ADDR": b"https://own",
        b"BAO_ADDR": b"https://own",
        b"VAULT_TOKEN": b"t",
        b"BAO_TOKEN": b"t",
        b"CONCLAVE_SERVER": b"-",
    }


@pytest.mark.parametrize(("address", "is_kept"), [("https://own", True), ("http://own", False)])
def test_a_passed_token_goes_through_a_proxy_only_with_tls(address, is_kept):
    passed = inherited({"VAULT_PROXY_ADDR": "http://proxy"}, Settings(address, "t"), passes_token=True)

    assert (b"VAULT_PROXY_ADDR" in passed) == is_kept
