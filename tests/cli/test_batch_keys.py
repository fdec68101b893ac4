"""Commands that replace keys tell what becomes of batch tokens."""

import pytest

from conclave.system.keys.batch import EXPIRY_FIELD, UNKNOWN

FLAG, DATE = "-revoke-batch-tokens", "2030-01-01T00:00:00Z"


@pytest.mark.parametrize("words", [["rotate"], ["key-status"], ["rekey", "-nonce=n", "c2hhcmU="]])
@pytest.mark.parametrize(("expiry", "text"), [(DATE, DATE), (None, "no batch tokens"), (UNKNOWN, "estimating")])
def test_the_date_is_printed(server, shell, words, expiry, text):
    for route in (
        "POST /v1/sys/rotate",
        "GET /v1/sys/key-status",
        "GET /v1/sys/rekey/init",
        "POST /v1/sys/rekey/update",
    ):
        server.respond(route, body={"complete": True, EXPIRY_FIELD: expiry})

    assert text in shell("operator", *words).out


@pytest.mark.parametrize("words", [["rotate"], ["rekey", "-init"]])
def test_a_server_that_ignores_the_revocation_is_no_success(server, shell, words):
    for route in ("POST /v1/sys/rotate", "GET /v1/sys/key-status", "POST /v1/sys/rekey/init"):
        server.respond(route, body={"data": {"term": 2}})

    run = shell("operator", *words, FLAG)

    assert (run.code, f"ignores {FLAG}" in run.err) == (2, True)


def test_a_share_cannot_add_the_revocation(shell):
    assert "needs -init" in shell("operator", "rekey", FLAG, "-nonce=n", "c2hhcmU=").err
