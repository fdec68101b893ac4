"""The browser comes back to the command, and nobody else's return counts."""

import threading
from collections.abc import Callable
from typing import Any
from urllib.error import HTTPError
from urllib.parse import urlsplit
from urllib.request import ProxyHandler, build_opener

import pytest

from tests.cli.conftest import Run, Shell
from tests.support.fake_api import FakeServer

PAGE = "https://idp.example/login?state=s1&nonce=n"
BEGIN = "PUT /v1/auth/sso/oidc/auth_url"
END = "GET /v1/auth/sso/oidc/callback?client_nonce=n1&code=c1&state=s1"
AUTH = {"auth": {"client_token": "hvs.new", "policies": ["default"], "metadata": {"role": "dev"}}}
Login = Callable[..., tuple[Run, list[int]]]


@pytest.fixture
def login(server: FakeServer, shell: Shell, monkeypatch: pytest.MonkeyPatch) -> Login:
    """Return a function that runs the command, and comes back to it as a browser does: with these paths, one by one."""
    monkeypatch.setattr("secrets.token_urlsafe", lambda _: "n1")
    statuses: list[int] = []

    def visit(paths: tuple[str, ...]) -> None:
        begun = next(each for each in server.seen if each.path.endswith("/oidc/auth_url"))
        host = urlsplit(begun.body["redirect_uri"]).netloc.replace("localhost", "127.0.0.1")
        for path in paths:
            target, _, form = path.partition(" ")  # A form is posted.
            try:
                with build_opener(ProxyHandler({})).open(
                    f"http://{host}{target}", form.encode() or None, 10
                ) as response:
                    statuses.append(response.status)
            except HTTPError as error:
                with error:
                    statuses.append(error.code)

    def run(*paths: str, words: tuple[str, ...] = ()) -> tuple[Run, list[int]]:
        browser = threading.Thread(target=visit, args=(paths,))

        def start(page: str) -> bool:
            assert page == PAGE
            browser.start()
            return True

        monkeypatch.setattr("webbrowser.open", start)
        done = shell("login", "-method=oidc", "-path=sso", "role=dev", "port=0", "listenaddress=127.0.0.1", *words)
        if browser.ident is not None:
            browser.join()
        return done, statuses

    server.respond(BEGIN, body={"data": {"auth_url": PAGE}})
    return run


def test_the_browser_brings_the_code_back(server: FakeServer, shell: Shell, login: Login) -> None:
    server.respond(END, body=AUTH)

    done, statuses = login("/oidc/callback?state=s1&code=c1")

    assert (done.code, statuses) == (0, [200])
    assert PAGE in done.err
    assert (shell.home / ".vault-token").read_text() == "hvs.new"
    assert server.seen[0].body["role"] == "dev"
    assert "X-Vault-Token" not in server.seen[0].headers


def test_the_browser_may_post_the_code(server: FakeServer, login: Login) -> None:
    server.respond(END, body=AUTH)

    done, statuses = login("/oidc/callback state=s2&code=c2", "/oidc/callback state=s1&code=c1")

    assert (done.code, statuses) == (0, [404, 200])


def test_a_posted_id_token_is_passed_on_in_a_body(server: FakeServer, login: Login) -> None:
    server.respond("POST /v1/auth/sso/oidc/callback", body={})
    server.respond(END.replace("c1", ""), body=AUTH)

    done, statuses = login("/oidc/callback state=s1&id_token=a.b.c")

    assert (done.code, statuses) == (0, [200])
    assert server.seen[1].body["id_token"] == "a.b.c"


def test_what_is_not_the_return_of_this_login_is_turned_away(server: FakeServer, login: Login) -> None:
    server.respond(END, body=AUTH)

    done, statuses = login(
        "/favicon.ico", "/oidc/callback?state=s2&code=c2", "/oidc/callback?code=c2", "/oidc/callback?state=s1&code=c1"
    )

    assert (done.code, statuses) == (0, [404, 404, 404, 200])


def test_a_rejection_is_told_in_the_terminal(server: FakeServer, login: Login) -> None:
    server.respond(END, 400, {"errors": ["invalid client_nonce"]})

    done, statuses = login("/oidc/callback?state=s1&code=c1")

    assert (done.code, statuses) == (2, [400])
    assert "invalid client_nonce" in done.err


def test_an_address_that_the_role_does_not_allow_is_named(server: FakeServer, login: Login) -> None:
    server.responses[BEGIN] = [(200, {"data": {"auth_url": ""}}, {})]

    done, _ = login(words=("callbackport=8250", "callbackmethod=https", "callbackhost=vpn"))

    assert done.code == 2
    assert "https://vpn:8250/oidc/callback" in done.err


@pytest.mark.parametrize(("word", "reason"), [("prot=1", "unknown parameter"), ("port=x", "a number")])
def test_parameters_that_cannot_be_used_are_named(shell: Shell, word: str, reason: str) -> None:
    done = shell("login", "-method=oidc", word)

    assert done.code == 1
    assert reason in done.err


def test_a_port_that_is_taken_is_named(server: FakeServer, shell: Shell) -> None:
    port: Any = urlsplit(server.address).port

    done = shell("login", "-method=oidc", "listenaddress=127.0.0.1", f"port={port}")

    assert done.code == 1
    assert f"cannot listen on 127.0.0.1:{port}" in done.err


def test_only_a_web_page_is_opened(server: FakeServer, shell: Shell, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("webbrowser.open", pytest.fail)
    server.respond(BEGIN, body={"data": {"auth_url": "C:\\program.exe"}})

    done = shell("login", "-method=oidc", "-path=sso", "port=0", "listenaddress=127.0.0.1", "abort_on_error=true")

    assert "no browser could be started" in done.err
