"""The flags of the token commands that change the request or the exit code."""

import pytest

from tests.cli.conftest import Shell


@pytest.mark.parametrize(("flags", "code"), [(["-increment=1h"], 0), (["-increment=61m"], 1), ([], 0)])
def test_a_renewal_can_fail_if_it_is_capped(shell: Shell, flags: list[str], code: int) -> None:
    shell.server.respond("PUT /v1/auth/token/renew-self", body={"auth": {"client_token": "t", "lease_duration": 3600}})

    run = shell("token", "renew", "-fail-if-not-fulfilled", *flags)

    assert (run.code, "capped duration" in run.out) == (code, bool(code))
    assert shell("token", "renew", *flags).code == 0


def test_capabilities_are_found_by_an_accessor(shell: Shell) -> None:
    shell.server.respond("POST /v1/sys/capabilities-accessor", body={"data": {"capabilities": ["read", "list"]}})

    assert shell("token", "capabilities", "-accessor", "acc", "secret/a").out == "list, read\n"
    assert shell.server.seen[0].body == {"accessor": "acc", "path": "secret/a"}
    assert shell("token", "capabilities", "-accessor", "secret/a").code == 1
