"""`backup restore`. The guide's tests restore a lost cluster."""

import pytest

from conclave.formats.timestamps import parse_rfc3339
from tests.e2e.backup.archives import wait_archived, write

pytestmark = pytest.mark.servers


@pytest.fixture
def accessor(backup, cluster, place, monkeypatch):
    """Change a secret and revoke a token, just under ten minutes ago for the command."""
    cluster.write(cluster.leader(), "app", password="old")
    revoked = write(cluster, "auth/token/create", ttl="1h")["auth"]["accessor"]
    backup("enable", place)
    before_ns = parse_rfc3339(wait_archived(cluster)["newest_time"])
    cluster.write(cluster.leader(), "app", password="new")
    write(cluster, "auth/token/revoke-accessor", accessor=revoked)
    monkeypatch.setattr("time.time_ns", lambda: before_ns + 600 * 10**9)
    return revoked


@pytest.mark.parametrize(
    ("flags", "typed", "code", "password"),
    [
        ([], "y\n", 0, "old"),
        (["-yes"], "", 0, "old"),
        ([], "\n", 1, "new"),
        (["-non-interactive"], "y\n", 1, "new"),
        (["-dry-run", "-yes"], "y\n", 0, "new"),
    ],
)
def test_a_restore_shows_the_report_and_needs_a_confirmation(backup, cluster, accessor, flags, typed, code, password):
    run = backup("restore", "-time=10 minutes ago", *flags, stdin=typed, is_terminal=True)

    assert (run.code, accessor in run.err.partition("Continue?")[0]) == (code, True)
    assert cluster.read(cluster.leader(), "app") == {"password": password}


def test_an_unclear_source_is_explained(backup, place):
    assert "has no archive" in backup("restore").err
    backup("enable", place)
    backup("enable", place / "more", "-name=second")

    assert "-name: offsite, second" in backup("restore").err
    assert "either URL or -name" in backup("restore", place, "-name=second").err
    assert "oldest time" in backup("restore", "-name=second", "-time=1 week ago").err


def test_the_endpoint_comes_from_the_archive(backup, shell, server, bucket):
    shell.set(**bucket.variables)
    backup("enable", bucket.url())
    shell.set(AWS_ENDPOINT_URL=server.address)

    assert (backup("restore", "-dry-run").code, server.seen) == (0, [])


def test_the_silence_of_an_older_server_does_not_mean_equal(backup, server, place):
    backup("enable", place)
    server.respond("GET /v1/sys/init", body={"initialized": True})
    server.respond("POST /v1/sys/storage/raft/snapshot-dry-run", body={"data": {"setbacks": []}})

    assert "incomplete" in backup("restore", place, "-dry-run", f"-address={server.address}").err
    assert "incomplete" not in backup("restore", place, "-dry-run").err
