"""An operator's steps with the archive of a real cluster."""

import contextlib
import subprocess
import tempfile
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from tests.support.harness import Cluster, conclave, environment, wait_until

CONFIG, STATUS, LOAD = (
    f"sys/storage/raft/snapshot-auto/{each}/offsite" for each in ("config", "status", "snapshot-load")
)
SNAPSHOT = "sys/storage/raft/snapshot"


def rfc3339(seconds):
    return datetime.fromtimestamp(seconds, UTC).isoformat().replace("+00:00", "Z")


def seconds_of(text):
    return datetime.fromisoformat(text).timestamp() if text else 0.0


def write(cluster, path, /, **fields):
    return cluster.insist(cluster.leader(), "POST", path, fields)


def status(cluster):
    return cluster.get(cluster.leader(), STATUS)


def wait_status(cluster, holds, what):
    try:
        return wait_until(lambda: holds(found := status(cluster)) and found, what, poll_seconds=0.1)
    except AssertionError as error:
        error.add_note(str(status(cluster)))
        raise


def wait_archived(cluster: Any, after_seconds: float = 0.0) -> Any:
    """Wait until the present time can be restored. An idle cluster would take a minute, so it gets writes."""
    now = max(time.time(), after_seconds)

    def is_archived(found):
        assert "failed its verification" not in found["reason"]  # A new base would soon hide that.
        write(cluster, "cubbyhole/progress", at=now)
        return found["state"] == "running" and seconds_of(found["newest_time"]) > now

    return wait_status(cluster, is_archived, "the archive has caught up")


def run(directory, *arguments, **variables):
    env = environment(directory, **variables)
    return subprocess.run(conclave(*map(str, arguments)), env=env, capture_output=True, text=True, check=False)


def fetch(bucket, file, seconds=None, url=""):
    """Run `snapshot fetch`, by default for the newest time."""
    flags = [f"-time={rfc3339(seconds)}"] if seconds else []
    return run(
        file.parent, "operator", "raft", "snapshot", "fetch", *flags, url or bucket.url(), file, **bucket.variables
    )


def fetched(bucket, directory, seconds=None, url=""):
    """Return the file of a `fetch` that must succeed, in a new folder."""
    file = Path(tempfile.mkdtemp(prefix="copy-", dir=directory), "fetched.snap")
    done = fetch(bucket, file, seconds, url)
    assert done.returncode == 0, done.stderr
    return file


@contextlib.contextmanager
def restored(file, shares, token, **settings):
    """Yield a new cluster of one node with the state of a file. One of the shares must unseal it."""
    with Cluster(file.parent, ["copy"], is_forked=True, **settings) as copy:
        (node,), copy.token = copy.nodes, token
        node.start()
        copy.insist(node, "POST", SNAPSHOT, file.read_bytes())
        assert any(node.request("PUT", "sys/unseal", {"key": each})[0] == 200 for each in shares), "no share unseals it"
        copy.leader()
        yield copy
