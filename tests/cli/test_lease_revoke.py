"""`lease revoke` reports only what has happened."""

import pytest


@pytest.mark.parametrize(("flag", "route"), [("-sync", "prefix"), ("-force", "force")])
@pytest.mark.parametrize(("status", "message"), [(204, "Success!"), (202, "All revocation operations queued")])
def test_a_revocation_that_goes_on_is_not_reported_as_done(shell, flag, route, status, message):
    shell.server.respond(f"PUT /v1/sys/leases/revoke-{route}/pki", status)

    run = shell("lease", "revoke", "-prefix", flag, "pki")

    assert (run.code, run.out.startswith(message)) == (0, True)
