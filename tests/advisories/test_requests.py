"""Advisories about listeners, members and the web interface that no test of a module covers."""

import gc
import json
import sys
import tracemalloc
from contextlib import suppress

import pytest

from conclave.api.protocol.translate import FORM, take_body
from conclave.sdk.engine import Operation
from conclave.sdk.errors import PermissionDenied, TooManyRequests
from tests.api.conftest import serve
from tests.api.test_malformed import BROKEN
from tests.clients import client, rejection
from tests.support.fakes import data_of, on_loop, request_for
from tests.support.pages import signed_in
from tests.support.replication import paired

CUT_OFF = b'POST /v1/x HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\n{"a"'
MARKUP = "<img src=x onerror=alert(1)>"


@pytest.fixture
def vault():
    with client() as started:
        yield started


def test_no_response_to_an_invalid_request_has_the_address_of_the_node():
    async def scenario(served):
        responses = []
        for sent in (*BROKEN.values(), CUT_OFF, CUT_OFF + b":::::", b"GET /v1//x HTTP/1.0\r\n\r\n"):
            async with served.connect() as connection:
                connection.send(sent)
                connection.writer.write_eof()
                with suppress(ConnectionError):
                    responses.append(await connection.rest())
        return b"".join(responses)

    responses = serve(scenario)

    assert b"HTTP/1.1 400 " in responses
    assert b"127.0.0.1" not in responses


@pytest.mark.parametrize("path", ["a/%2e%2e/b", "a%2F..%2Fb", "a/.%2E/b", "a/%2e/b", "a/%2Fb", "%2Fa", "a%2F%2e%2e"])
def test_an_encoded_unclean_path_is_rejected_by_the_listener(path):
    async def scenario(served):
        async with served.connect() as connection:
            connection.send(f"GET /v1/{path} HTTP/1.1\r\nHost: a\r\n\r\n".encode())
            return await connection.receive(), served.vault.requests

    response, requests = serve(scenario)

    assert response.startswith(b"HTTP/1.1 400 ")
    assert requests == []


def test_a_large_body_above_the_rate_limit_is_not_decoded(vault):
    vault.write("sys/auth/approle", {"type": "approle"})
    vault.write("auth/approle/role/a", {"role_id": "a"})
    data_of(vault.write("sys/quotas/rate-limit/all", {"path": "auth/approle/", "rate": 1, "interval": "1h"}))
    data_of(vault.write("sys/quotas/rate-limit/a", {"path": "auth/approle/", "rate": 1, "role": "a"}))
    body = {"role_id": "a", "secret_id": "b", "more": [[]] * 50_000}
    first, second = (request_for(Operation.UPDATE, "auth/approle/login", body, token="") for _ in range(2))
    vault.send(first)

    tracemalloc.start()
    try:
        outcome = vault.send(second)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert isinstance(outcome, TooManyRequests)
    assert peak_bytes < 500_000  # The decoded lists would take 3 MB.


def test_challenges_for_joining_nodes_keep_no_state(vault):
    def blocks_after(names):
        for name in names:
            data_of(vault.write("sys/storage/raft/bootstrap/challenge", {"server_id": str(name)}, token=""))
        gc.collect()
        return sys.getallocatedblocks()

    before = blocks_after(range(100))

    assert blocks_after(range(100, 600)) - before < 250


@pytest.mark.parametrize("non_voter", [False, True])
def test_a_join_without_the_unseal_key_changes_no_member(vault, non_voter):
    name = vault.fake.replica.node_id
    challenge = data_of(vault.write("sys/storage/raft/bootstrap/challenge", {"server_id": name}, token=""))["challenge"]
    fields = {"server_id": name, "cluster_addr": "127.0.0.1:8211", "answer": challenge, "non_voter": non_voter}

    outcome = vault.write("sys/storage/raft/bootstrap/answer", fields, token="")

    assert "invalid answer" in rejection(outcome)
    assert vault.fake.replica.admitted == []


@pytest.mark.parametrize("fields", [{}, {"dr_operation_token": ""}, {"dr_operation_token": "hvs.unknown"}])
@on_loop
async def test_a_secondary_removes_no_member_without_a_token(tmp_path, fields):
    async with paired(tmp_path) as (_, secondary):
        with pytest.raises(PermissionDenied):
            await secondary.write("sys/storage/raft/remove-peer", {"server_id": "a"} | fields, token="")


@pytest.mark.parametrize("view", ["", "?view=diff", "?view=edit"])
def test_pages_show_the_markup_of_a_secret_as_text(vault, view):
    vault.write("secret/data/a", {"data": {MARKUP: "1", f"{MARKUP}removed": "1"}})
    vault.write("secret/data/a", {"data": {MARKUP: MARKUP, f"{MARKUP}added": MARKUP}})

    with signed_in(vault) as person:
        page = person.get(f"secret/data/a{view}")

    assert "&lt;img src=x" in page.text
    assert "<img src=x" not in page.text


def test_a_revealed_secret_stays_neither_in_the_browser_nor_for_the_next_session(vault):
    vault.write("secret/data/a", {"data": {"a": "hunter2"}})

    with signed_in(vault) as person:
        first = person.submit("secret/data/a", "reveal", key=json.dumps("a"))
        person.submit("sys/login", "logout")
        assert person.sign_in(vault.new_token(policies=["default"]).client_token).status_code == 200
        second = person.submit("secret/data/a", "reveal", key=json.dumps("a"))

    assert (first.text, first.headers["cache-control"]) == ("hunter2", "no-store")
    assert "hunter2" not in second.text


def test_a_login_by_a_form_counts_for_the_rate_limit_of_its_role(vault):
    vault.write("sys/auth/approle", {"type": "approle"})
    vault.write("auth/approle/role/a", {"role_id": "a"})
    vault.write("sys/quotas/rate-limit/a", {"path": "auth/approle/", "rate": 1, "interval": "1h", "role": "a"})

    def log_in():
        request = request_for(Operation.UPDATE, "auth/approle/login", token="", content_type=FORM)
        take_body(request, b"role_id=a&secret_id=b")
        return vault.send(request)

    assert [isinstance(log_in(), TooManyRequests) for _ in range(2)] == [False, True]


@pytest.mark.parametrize("token", ["", "hvs.unknown"])
@pytest.mark.parametrize(
    "path",
    [
        "{}",
        "{}/",
        "{}/config",
        "{}/no/such/path",
        "sys/mounts/{}/tune",
        "sys/internal/ui/mounts/{}",
        "sys/internal/help/{}/config",
    ],
)
def test_a_stranger_gets_the_same_rejection_with_and_without_a_mount(vault, path, token):
    def rejections(mount):
        operations = (Operation.READ, Operation.UPDATE, Operation.LIST, Operation.DELETE)
        return [rejection(vault.ask(each, path.format(mount), token=token)) for each in operations]

    assert rejections("secret") == rejections("none")
