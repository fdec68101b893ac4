"""The fault run `replication`. SEED repeats its choice of faults."""

import contextlib
import os
import sys

import pytest

from tests.e2e.backup import archives
from tests.e2e.backup.test_chaos import SEED, say
from tests.e2e.replication.chaos import STEPS, Run, race
from tests.e2e.replication.regions import become_primary, dr, follow, paired, region, start_secondary, wait_status
from tests.support.database_servers import running
from tests.support.harness import STATIC_SEAL, Authority
from tests.support.stores.etcd import etcd_cluster
from tests.support.stores.postgresql import PostgresStore, storage_block

pytestmark = pytest.mark.suite("replication")
ROUNDS = int(os.environ.get("ROUNDS") or 10)
UNFENCED = {"program": (sys.executable, "-m", "tests.e2e.replication.unfenced"), "is_forked": False}


@pytest.fixture
def storage():
    if os.environ.get("STORE") == "etcd":
        with etcd_cluster() as etcd:
            yield etcd.block()
    else:
        with running(PostgresStore()) as postgres:
            yield storage_block(postgres.new_url())


@pytest.fixture
def run(storage, bucket, tmp_path):
    say(f"SEED={SEED}, nodes in {tmp_path}")
    audit = f'audit "file" "file" {{ options {{ file_path = "{tmp_path / "audit.log"}" chain = "true" }} }}'
    deployed = {"size": 3, "tls": Authority(tmp_path), "workers": 2, "more_config": audit}
    with (
        region(tmp_path, "east", **deployed) as east,
        region(tmp_path, "west", storage=storage, seal=STATIC_SEAL, **deployed) as west,
    ):
        east.form()
        become_primary(east, bucket.config(interval="10s", retain=3))
        start_secondary(west, east)
        yield Run(east, west, bucket, SEED)
        assert "differs from the archive" not in east.logs() + west.logs()


def test_switchovers_with_killed_leaders_lose_nothing(run):
    steps = run.chooser.sample(STEPS, len(STEPS)) * ROUNDS  # Their number is odd, so each hits both directions.

    for step in steps[:ROUNDS]:
        say(f"switch over to {run.secondary.directory.name}, and kill a leader at {step}")
        run.switch_over(step)

    run.check_all_folders()


def test_each_disaster_leaves_a_prefix_and_failback_reports_the_rest(run):
    for _ in range(2 * ROUNDS):
        lost_seconds = run.lose_primary()
        report = run.fail_back()

        say(f"{run.secondary.directory.name} lost {lost_seconds:.2f} s, and {report['discarded_writes']} records")
        assert report["snapshot"] or not lost_seconds

    run.check_all_folders()


def test_the_commands_switch_over_promote_and_fail_back(run, tmp_path):
    east, west = run.primary, run.secondary

    def command(cluster, *arguments):
        reach = {"VAULT_ADDR": cluster.standbys()[0].address, "VAULT_CACERT": str(tmp_path / "ca.pem")}
        done = archives.run(tmp_path, *arguments, VAULT_TOKEN=east.token, **reach, **run.bucket.variables)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    command(east, "backup", "enable", run.bucket.url(), "-keep=7d", "-interval=1h")
    settings = east.get(east.leader(), archives.CONFIG)
    assert "no write was lost" in command(east, "operator", "replication", "switchover", west.nodes[0].address)
    assert west.get(west.leader(), archives.CONFIG) == settings
    west.stop()
    command(east, "operator", "replication", "promote")
    west.start_nodes()
    west.unseal(*west.nodes)
    wait_status(west, mode="secondary")
    command(east, "operator", "replication", "pair", west.leader().address)

    assert "running" in command(east, "backup", "status")


@contextlib.contextmanager
def three_clusters(directory, bucket, **settings):
    with paired(directory, bucket.config(), **settings) as pair, region(directory, "north", **settings) as third:
        start_secondary(third, pair[0])
        yield *pair, third


def test_one_of_two_simultaneous_promotions_wins(bucket, tmp_path):
    with three_clusters(tmp_path, bucket) as clusters:
        primary, *others = clusters
        for _ in range(ROUNDS):
            dr(primary, "primary/demote")

            primary = race(others, bucket)

            others = [each for each in clusters if each is not primary]
            assert [follow(each, primary)["discarded_writes"] for each in others] == [0, 0]


def test_a_planted_claim_that_overwrites_is_detected(bucket, tmp_path):
    with three_clusters(tmp_path, bucket, **UNFENCED) as (primary, *others):
        dr(primary, "primary/demote")

        with pytest.raises(AssertionError, match="exactly one promotion must win"):
            race(others, bucket)


def test_a_planted_primary_that_serves_before_it_looks_for_a_claim_is_detected(bucket, tmp_path):
    with paired(tmp_path, bucket.config(), **UNFENCED) as clusters:
        run = Run(*clusters, bucket, SEED)
        run.lose_primary(has_faults=False)

        with pytest.raises(AssertionError, match="east served a write"):
            run.fail_back()
