"""The fault run `restores`. SEED repeats the order of its steps and its faults."""

import os
import secrets
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from tests.e2e.backup.archives import fetch, fetched, rfc3339, seconds_of, wait_archived, wait_status
from tests.e2e.backup.chaos import IMPORTED_MOUNT, Run
from tests.e2e.backup.oracle import MARKER, check, read_folder
from tests.e2e.importing.moves import started_move
from tests.support.database_servers import running
from tests.support.harness import Cluster, wait_until
from tests.support.stores.etcd import etcd_cluster
from tests.support.stores.postgresql import PostgresStore, storage_block

pytestmark = pytest.mark.suite("restores")
SEED = int(os.environ.get("SEED") or time.time())
RESTORES = 20
LOST_SECONDS_MAX = 5


def say(text):
    sys.stdout.write(f"\n{rfc3339(time.time())} {text} ")


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    with started_move(tmp_path_factory.mktemp("source"), "bao") as move:
        move.source.write(f"sys/mounts/{IMPORTED_MOUNT}", type="kv-v2")
        secret = f"{IMPORTED_MOUNT}/data/app/{MARKER}", {"data": {MARKER: MARKER}}
        wait_until(lambda: move.source.send("POST", *secret).is_success, "kv is ready")
        move.save()
    return move


@pytest.fixture(scope="module", params=["raft", "postgresql", "etcd"])
def new_storage(request):
    """Yield a function that returns the block of an empty storage."""
    if request.param == "etcd":
        with etcd_cluster() as etcd:
            yield lambda: etcd.block(path=f"/{secrets.token_hex(4)}/")
    elif request.param == "postgresql":
        with running(PostgresStore()) as postgres:
            yield lambda: storage_block(postgres.new_url())
    else:
        yield lambda: ""


@pytest.fixture(scope="module")
def lost(new_storage, source, s3, tmp_path_factory):
    """Yield a run whose nodes were all killed under load at `ended`, with the gaps that it had reported."""
    directory = tmp_path_factory.mktemp("chaos")
    say(f"SEED={SEED}, nodes in {directory}")
    with s3.bucket() as bucket:
        with Cluster(directory, storage=new_storage(), is_forked=True) as cluster:
            cluster.form()
            run = Run(cluster, bucket, source, SEED)
            with run.under_load():
                began = time.time()
                for step in run.play():
                    say(step)
                wait_status(cluster, lambda found: found["last_verified_time"], "a base is verified")
                status = wait_archived(cluster)
                time.sleep(LOST_SECONDS_MAX + run.chooser.uniform(0.5, 1.5))  # With less, no loss could be too large.
                ended = time.time()
                cluster.stop()
        gaps = [(seconds_of(each["from"]), seconds_of(each["until"])) for each in status["gaps"]]
        yield SimpleNamespace(run=run, bucket=bucket, began=began, ended=ended, gaps=gaps)


def test_restores_to_random_times_give_the_state_of_each_time(lost, new_storage, tmp_path):
    """Each twentieth of the run has one, so that they cover all its steps."""
    drawn = sorted(lost.run.chooser.uniform(lost.began, lost.ended - LOST_SECONDS_MAX) for _ in range(50 * RESTORES))
    outside = [each for each in drawn if not any(first <= each <= last for first, last in lost.gaps)]
    size = len(outside) // RESTORES
    times = [lost.run.chooser.choice(outside[number * size :][:size]) for number in range(RESTORES)]

    def restore(seconds, storage):
        say(f"restore to {rfc3339(seconds)}")
        lost.run.check_restore(fetched(lost.bucket, tmp_path, seconds), seconds, seconds, storage=storage)

    uploads = len(lost.bucket.asked("PUT"))
    with ThreadPoolExecutor(2) as threads:
        list(threads.map(restore, times, [new_storage() for _ in times]))

    assert len(lost.bucket.asked("PUT")) == uploads, "a restored copy has written to the archive"


def test_the_loss_of_all_nodes_loses_five_seconds_at_most(lost, tmp_path):
    reached = lost.run.check_restore(fetched(lost.bucket, tmp_path), lost.ended - LOST_SECONDS_MAX, time.time())

    say(f"the disaster lost {max(0, lost.ended - reached):.2f} s")


def test_three_new_nodes_get_the_newest_state(lost, new_storage, tmp_path):
    run = lost.run
    with Cluster(tmp_path, storage=new_storage(), is_forked=True) as new:
        (first, *others), new.key, new.token = new.nodes, run.cluster.key, run.cluster.token
        new.start_nodes()

        run.command(first, "backup", "restore", lost.bucket.url(), "-yes")
        new.unseal(first)
        for node in others:
            if not node.storage:
                new.join(node, first)
        new.unseal(*others)

        found = {folder: read_folder(new, folder) for folder in run.folders}
        assert "paused" in run.command(others[0], "backup", "status", code=2)
    check(run.folders, found, lost.ended - LOST_SECONDS_MAX, time.time())


def test_only_a_replaced_state_or_a_kill_of_all_nodes_leaves_a_gap(lost):
    steps = [lost.run.steps[name] for name in Run.STEPS_WITH_GAPS]
    say("gaps: " + ", ".join(f"{last - first:.1f} s from {rfc3339(first)}" for first, last in lost.gaps))

    for first, last in lost.gaps:
        assert any(began - LOST_SECONDS_MAX <= first and began <= last <= ended for began, ended in steps), rfc3339(
            first
        )


def test_a_time_in_a_gap_gives_no_file(lost, tmp_path):
    for first, last in lost.gaps:
        done = fetch(lost.bucket, tmp_path / "gap.snap", (first + last) / 2)

        assert (done.returncode, list(tmp_path.iterdir())) == (2, []), done.stdout + done.stderr


def test_the_bucket_got_no_key_name_or_value(lost):
    assert lost.run.leaks() == []


def test_no_leader_takes_its_successor_for_another_cluster(lost):
    assert [line for line in lost.run.cluster.logs().splitlines() if "take-over" in line] == []
