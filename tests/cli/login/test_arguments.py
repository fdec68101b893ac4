"""The forms in which `login` takes credentials."""

import pytest


@pytest.mark.parametrize(
    ("line", "stdin", "path", "body"),
    [
        ("userpass -", '{"username":"a","password":"b"}\n', "userpass/login/a", {"password": "b"}),
        ("ldap username=a -", '{"password":"b"}', "ldap/login/a", {"password": "b"}),
        ("approle -", '{"role_id":"r"}', "approle/login", {"role_id": "r"}),
        ("github -", '{"token":"t"}', "github/login", {"token": "t"}),
        ("userpass username=a -", "{b\n", "userpass/login/a", {"password": "{b"}),
        ("userpass username=a -", '{"b":1}', "userpass/login/a", {"password": '{"b":1}'}),
    ],
)
def test_standard_input_has_json_or_the_password(shell, line, stdin, path, body):
    shell("login", *f"-method={line}".split(), stdin=stdin)

    assert [(each.path, each.body) for each in shell.server.seen] == [(f"/v1/auth/{path}", body)]


@pytest.mark.parametrize(
    ("line", "lookups"),
    [("token=hvs.a", 1), ("token=- lookup=true", 1), ("token=hvs.a lookup=false", 0), ("- lookup=0", 0)],
)
def test_a_token_is_taken_as_a_pair_and_without_a_lookup(shell, line, lookups):
    shell.server.respond("GET /v1/auth/token/lookup-self", body={"data": {}})

    run = shell("login", *line.split(), stdin="hvs.a\n")

    assert (run.code, (shell.home / ".vault-token").read_text(), len(shell.server.seen)) == (0, "hvs.a", lookups)


@pytest.mark.parametrize("line", ["hvs.a token=hvs.b", "username=a", "hvs.a lookup=maybe"])
def test_other_pairs_are_rejected_for_a_token(shell, line):
    run = shell("login", *line.split())

    assert (run.code, "hvs." in run.err, shell.server.seen) == (1, False, [])
