"""`status` and `status -cluster` against real nodes."""

import json
import shlex

import pytest

from tests.e2e.replication.regions import become_primary, dr, local_archive, region
from tests.support.harness import started, wait_until
from tests.support.harness.ports import free_ports

pytestmark = pytest.mark.servers


def verdict(shell, *flags):
    run = shell("status", "-cluster", "-format=json", *flags)
    found = json.loads(run.out)
    assert run.code == (2 if found["faults"] else 0)
    return found


def names(shell, kind="faults"):
    return [each["name"] for each in verdict(shell)[kind]]


def test_a_healthy_cluster_fits_on_a_few_lines_in_any_namespace(served):
    run = served("status", "-cluster", "-namespace=other")

    assert (run.code, run.out.split()[:2]) == (0, ["Cluster:", "healthy"])
    assert len(run.out.splitlines()) < 15


def test_without_a_token_the_cluster_is_not_called_healthy(served):
    served.unset("BAO_TOKEN")

    assert served("status", "-cluster", "-field=state").out.strip() == "unknown"
    assert verdict(served)["members"] == []


def test_a_token_without_the_right_is_no_fault(served):
    served.set(BAO_TOKEN=served("token", "create", "-policy=default", "-field=token").out.strip())

    assert (verdict(served)["state"], names(served, "notices")) == ("unknown", ["token"])


def test_an_invalid_token_leads_to_its_page(served):
    served.set(BAO_TOKEN="hvs.revoked")

    assert [each["page"] for each in verdict(served)["faults"]] == ["docs/guides/emergencies/locked-out.md"]


def test_without_a_response_the_pages_for_a_loss_are_offered(shell):
    run = shell("status", "-cluster", f"-address=http://127.0.0.1:{free_ports(1)[0]}")

    assert run.code == 2
    assert all(f"/{page}.md" in run.out for page in ("node-lost", "restore", "promote", "majority-lost"))


def test_the_command_for_overdue_secrets_lists_them_in_their_namespace(served):
    served("namespace", "create", "team")
    served("secrets", "enable", "-namespace=team", "-path=kv", "kv-v2")
    served("kv", "put", "-namespace=team", "kv/stale", "a=b")
    served("kv", "metadata", "patch", "-namespace=team", "-expire-time=2020-01-01T00:00:00Z", "kv/stale")
    served("write", "sys/reports/config", "metrics_interval=1h")

    (fault,) = wait_until(lambda: verdict(served)["faults"], "they are counted")
    served("write", "sys/reports/config", "metrics_interval=0")

    assert "stale" in served(*shlex.split(fault["command"])[1:]).out
    assert names(served) == []


@pytest.mark.slow
def test_a_demoted_primary_follows_nobody_also_without_a_token(shell, tmp_path):
    with region(tmp_path, "east") as cluster:
        cluster.start()
        become_primary(cluster, local_archive(tmp_path))
        shell.set(BAO_ADDR=cluster.nodes[0].address, BAO_TOKEN=cluster.token)
        wait_until(lambda: verdict(shell)["state"] == "healthy", "the primary is confirmed")
        assert "Replication:  primary" in shell("status", "-cluster").out

        dr(cluster, "primary/demote")

        wait_until(lambda: names(shell) == ["replication"], "it is a secondary")
        assert verdict(shell)["unchecked"] == ""
        shell.unset("BAO_TOKEN")
        assert names(shell) == ["replication"]


@pytest.mark.slow
def test_a_standby_shows_the_leaders_status_and_then_the_lost_quorum(shell, tmp_path):
    with started(tmp_path) as cluster:
        leader, (asked, other) = cluster.leader(), cluster.standbys()
        shell.set(BAO_ADDR=asked.address, BAO_TOKEN=cluster.token)
        wait_until(lambda: verdict(shell)["state"] == "healthy", "the leader responds")

        other.end()
        leader.end()
        wait_until(lambda: names(shell) == ["no_leader"], "the quorum is missed")

        run = shell("status")
        assert (run.code, "leader_connection" in run.out, "no connection to a leader" in run.err) == (0, True, True)
        assert json.loads(shell("status", "-format=json").out)["conditions"][0]["name"] == "leader_connection"
