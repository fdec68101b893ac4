import pytest

from conclave.cli.run.sources import Sources, merged
from conclave.client.api import Client
from conclave.client.settings import Settings

DENIED = {"errors": ["permission denied"]}
NO_PROGRAM = "/no/such/program"
"""Starting it has an exit code of its own, and does not replace the process of the tests."""


def read(runs, *paths):
    sources = Sources(Client(Settings(runs.server.address)), [], pytest.fail)
    for path in paths:
        sources.add(path)
    return merged(sources.readings)


@pytest.mark.parametrize("path", ["secret/app", "/secret//app/", "secret/data/app"])
def test_a_secret_is_found_in_each_spelling(runs, path):
    runs.set("GET secret/data/data/app", DENIED, 403)

    assert read(runs, path) == {b"PASSWORD": b"hunter2"}


def test_a_folder_named_data_is_read_as_kv_get_does_and_a_later_path_wins(runs):
    runs.secret("data/app", PASSWORD="inner")

    assert read(runs, "secret/app", "secret/data/app") == {b"PASSWORD": b"inner"}


@pytest.mark.parametrize(
    ("status", "body", "code", "message"),
    [
        (404, {"errors": []}, 2, "No value found at secret/data/app"),
        (404, {"data": {"data": None, "metadata": {"version": 1}}}, 2, "is deleted"),
        (200, {"wrap_info": {"token": "t"}}, 2, "Add -wait-for-approval"),
        (403, DENIED, 2, "permission denied"),
        (200, {"data": {"data": {"LD_PRELOAD": "x"}}}, 1, "-allow=LD_PRELOAD"),
        (200, {"data": {"data": {}}}, 127, "Error starting /no/such/program"),
    ],
)
def test_a_failure_starts_nothing_and_revokes_earlier_leases(runs, shell, status, body, code, message):
    runs.set("GET secret/data/app", body, status)

    done = shell("run", "-path=db/creds/app", "-path=secret/app", NO_PROGRAM)

    assert (done.code, runs.revoked) == (code, ["1"])
    assert message in done.err


def test_a_lease_that_expires_during_a_later_read_starts_nothing(runs, shell):
    runs.account(1, seconds=1e-6)

    assert "db/creds/app has expired" in shell("run", "-path=db/creds/app", "-path=secret/app", NO_PROGRAM).err


def test_the_lease_of_a_rejected_secret_is_revoked_also_after_an_election(runs, shell):
    runs.account(1, data={"PATH": "x"})
    runs.server.responses["PUT /v1/sys/leases/revoke/db/creds/app/1"].insert(0, (503, {"errors": ["no leader"]}, {}))

    done = shell("run", "-mount=db", "-path=creds/app", NO_PROGRAM)

    assert (done.code, runs.revoked, "not revoked" in done.err) == (1, ["1", "1"], False)


@pytest.mark.parametrize(("status", "warns"), [(200, False), (400, True)])
def test_a_lease_that_may_not_be_revoked_is_shortened_to_a_second(runs, shell, status, warns):
    runs.set("PUT sys/leases/revoke/db/creds/app/1", DENIED, 403)
    runs.set("PUT sys/leases/revoke", DENIED, 403)
    runs.set("PUT sys/leases/renew", {"lease_duration": 1}, status)

    done = shell("run", "-path=db/creds/app", NO_PROGRAM)

    assert runs.server.seen[-1].body == {"lease_id": "db/creds/app/1", "increment": 1}
    assert ("not revoked" in done.err) == warns


@pytest.mark.parametrize(("status", "warns"), [(200, False), (403, True)])
def test_either_right_revokes_and_a_missing_one_is_named(runs, shell, status, warns):
    runs.set("PUT sys/leases/revoke/db/creds/app/1", DENIED, 403)
    runs.set("PUT sys/leases/revoke", {}, status)

    done = shell("run", "-path=db/creds/app", NO_PROGRAM)

    assert ('needs "update" at sys/leases/revoke/db/creds/app/*' in done.err) == warns


@pytest.mark.parametrize(
    "flags", ["", "-path=/", "-path=a -interval=1s", "-path=a -watch -interval=0", "-path=a -wrap-ttl=1m"]
)
def test_wrong_flags_send_no_request(shell, flags):
    assert (shell("run", *flags.split(), NO_PROGRAM).code, shell.server.seen) == (1, [])
