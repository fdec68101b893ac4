"""The options of `login` for github and okta. tests/e2e/providers has a push with its number."""

import pytest

AUTH = {"auth": {"client_token": "hvs.new"}}


@pytest.mark.parametrize(("words", "token"), [([], "of-variable"), (["token=given"], "given"), (["-"], "piped")])
def test_a_token_of_github_comes_from_an_argument_or_the_environment(shell, server, words, token):
    server.respond("PUT /v1/auth/github/login", body=AUTH)
    shell.set(VAULT_AUTH_GITHUB_TOKEN="of-variable")

    assert shell("login", "-method=github", "-token-only", *words, stdin="piped").code == 0
    assert server.seen[-1].body == {"token": token}


@pytest.mark.parametrize("flag", ["-token-only", "-no-print", "-field=token", "-format=table"])
def test_a_warning_of_a_login_is_shown_once(shell, server, flag):
    server.respond("PUT /v1/auth/github/login", body=AUTH | {"warnings": ["mind the case"]})

    run = shell("login", "-method=github", flag, "token=given")

    assert (run.code, run.err.count("mind the case"), "mind" in run.out) == (0, 1, False)


def test_each_login_at_okta_has_a_name_and_a_new_nonce(shell, server):
    server.respond("PUT /v1/auth/staff/login/ada", body=AUTH)
    words = ["login", "-method=okta", "-token-only", "mount=staff", "password=a", "totp=012345"]

    assert "'username' must be given" in shell(*words).err
    assert [shell(*words, "username=ada").code for _ in range(2)] == [0, 0]
    first, second = (each.body for each in server.seen if each.method == "PUT")
    assert first.pop("nonce") != second["nonce"]
    assert first == {"password": "a", "totp": "012345"}
