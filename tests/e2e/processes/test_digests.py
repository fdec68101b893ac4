"""Real nodes find a record that is missing in a valid file, with the default settings."""

import signal
import subprocess
from pathlib import Path

from conclave.core.background.comparison import OUTVOTED
from tests.e2e.processes.nodes import Cluster, Node, conclave, environment, wait_until
from tests.support.state_damage import plant_record, records_of

LARGE = "x" * 20_000


def large_record(cluster: Cluster, node: Node) -> bytes:
    assert cluster.write(node, "large", value=LARGE)[0] == 200
    key: bytes = wait_until(
        lambda: next((key for key, value in records_of(node.state).items() if len(value) > len(LARGE)), None),
        "the secret is flushed",
    )
    return key


def test_a_restarted_member_finds_its_missing_record(cluster: Cluster) -> None:
    node = cluster.standbys()[0]
    key = large_record(cluster, node)
    node.end(signal.SIGTERM)
    plant_record(node.state, key, None)

    node.start()
    wait_until(lambda: OUTVOTED in node.log.read_text(), "the sealed node is outvoted")
    node.request("PUT", "sys/unseal", {"key": cluster.key})
    wait_until(lambda: node.request("GET", "secret/data/large", token=cluster.token)[0] != 503, "the node responds")

    assert cluster.read(node, "large") == {"value": LARGE}
    assert [each for each in cluster.nodes if "the state is corrupt" in each.log.read_text()] == [node]


def test_saving_a_damaged_state_fails_and_leaves_no_file(cluster: Cluster, tmp_path: Path) -> None:
    node = cluster.leader()
    plant_record(node.state, bytes(32), b"damaged")

    done = subprocess.run(
        conclave("operator", "raft", "snapshot", "save", str(tmp_path / "backup.snap")),
        env=environment(tmp_path, VAULT_ADDR=node.address, VAULT_TOKEN=cluster.token, VAULT_MAX_RETRIES="0"),
        capture_output=True,
        text=True,
        check=False,
    )

    assert (done.returncode, list(tmp_path.glob("backup*"))) == (2, [])
    assert "corrupt" in done.stderr
