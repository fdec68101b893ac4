"""`whoami`, `logout` and `change-password`, and the advice about an account, with a real server."""

import json
from itertools import count

import pytest

from tests.support.servers import free_port

pytestmark = pytest.mark.servers
NUMBERS = count()


@pytest.fixture
def user(served):
    """Log in as a new user, and return the name."""
    name = f"ada{next(NUMBERS)}"
    served("auth", "enable", "userpass")
    served("write", f"auth/userpass/users/{name}", "password=old")
    served.unset("BAO_TOKEN")
    assert log_in(served, name).code == 0
    return name


def log_in(served, name, *flags, password="old"):
    return served("login", "-method=userpass", "-field=token", *flags, f"username={name}", f"password={password}")


def stored(served):
    file = served.home / ".vault-token"
    return file.read_text() if file.exists() else ""


def is_valid(single, token):
    return single.nodes[0].request("GET", "auth/token/lookup-self", token=token)[0] == 200


def test_whoami_shows_the_login_name_but_not_the_token(served, user):
    shown = served("whoami", "-format=json").out

    assert (json.loads(shown)["name"], stored(served) in shown) == (user, False)


@pytest.mark.usefixtures("user")
def test_logout_revokes_and_forgets_the_token_and_can_be_repeated(served, single):
    token = stored(served)

    assert (served("logout").code, served("logout").code) == (0, 0)
    assert (stored(served), is_valid(single, token)) == ("", False)


@pytest.mark.usefixtures("user")
def test_logout_forgets_a_token_that_has_ended(served):
    served("token", "revoke", "-self")

    assert (served("logout", "-yes").code, stored(served)) == (0, "")


@pytest.mark.usefixtures("user")
def test_logout_keeps_a_token_of_another_server_without_a_confirmation(served):
    (served.home / ".vault-token").write_text("s.elsewhere")

    assert "another server" in served("logout").err
    assert stored(served) == "s.elsewhere"


@pytest.mark.parametrize("flags", [[], ["-no-revoke"]])
def test_logout_keeps_a_root_token_without_a_confirmation(served, single, flags):
    served.unset("BAO_TOKEN")
    served("login", single.token)

    assert "-yes" in served("logout", *flags).err
    assert is_valid(single, stored(served))


def test_logout_with_a_variable_keeps_another_stored_token(served, single, user):
    token = log_in(served, user, "-no-store").out
    served.set(VAULT_TOKEN=token)

    assert "unset VAULT_TOKEN" in served("logout").err
    assert (is_valid(single, token), is_valid(single, stored(served))) == (False, True)


@pytest.mark.usefixtures("user")
def test_logout_keeps_the_token_if_the_server_is_unreachable(served, single):
    assert served("logout", f"-address=http://127.0.0.1:{free_port()}").code == 2
    assert is_valid(single, stored(served))


def test_logout_at_a_named_server_ends_only_that_login(served, single, user):
    served("servers", "add", "prod", single.nodes[0].address)
    token = log_in(served, user, "-server=prod").out

    assert "Revoked" in served("logout", "-server=prod").out
    assert "not logged in" in served("logout", "-server=prod").out
    assert (is_valid(single, token), is_valid(single, stored(served))) == (False, True)


@pytest.mark.parametrize("flags", [[], ["-server=prod"]])
def test_logout_has_the_helper_erase_the_token(served, single, user, flags):
    helper = served.home / "helper"
    helper.write_text("case $1 in get) cat ~/kept;; store) cat > ~/kept;; erase) rm ~/kept;; esac")
    helper.chmod(0o700)
    (served.home / ".vault").write_text(f'token_helper = "{helper}"')
    served("servers", "add", "prod", single.nodes[0].address)
    log_in(served, user, *flags)

    assert (served("logout", *flags).code, (served.home / "kept").exists()) == (0, False)


@pytest.mark.parametrize(("repeated", "valid"), [("new", "new"), ("other", "old")])
def test_a_new_password_must_be_typed_twice(served, user, monkeypatch, repeated, valid):
    typed = iter(["old", "new", repeated])
    monkeypatch.setattr("getpass.getpass", lambda *_, **__: next(typed))

    served("change-password", is_terminal=True)

    assert log_in(served, user, password=valid).code == 0


def test_the_passwords_can_come_from_stdin(served, user):
    run = served("change-password", "-", stdin="old\nnew\n")

    assert (run.code, run.out, "is short" in run.err) == (0, "Your password is changed.\n", True)
    assert log_in(served, user, password="new").code == 0


def test_a_denied_write_of_a_password_names_the_command(served, user):
    shown = served("write", f"auth/userpass/users/{user}/password", "password=new").err

    assert ("conclave change-password" in shown, "Nothing is mounted" in shown) == (True, False)


@pytest.mark.usefixtures("user")
def test_a_disabled_person_is_not_told_to_log_in(served, single):
    entity = served("read", "-field=entity_id", "auth/token/lookup-self").out
    single.nodes[0].request("POST", f"identity/entity/id/{entity}", {"disabled": True}, single.token)

    shown = served("kv", "get", "two/a").err

    assert ("account is disabled" in shown, "Log in" in shown) == (True, False)
