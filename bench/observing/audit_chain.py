"""Audited reads with and without the option `chain`, on one cluster whose device is replaced between the two sides."""

from functools import partial

from bench.harness.clusters import Cluster, temporary_cluster
from bench.harness.load import Target
from bench.harness.preparing import enable
from bench.observing.rounds import Plan, Ratio, Side, compare


def measure(plan: Plan) -> list[Ratio]:
    """Return the cost of the chain for reads of a kv secret."""
    with temporary_cluster(plan.program) as cluster:
        enable(cluster)
        targets = [Target("GET", "secret/data/ready")]
        plain, chained = (
            Side(cluster, targets, switch=partial(_use_device, cluster, is_chained=each)) for each in (False, True)
        )
        return compare("audited reads with a chain", plain, chained, plan)


def _use_device(cluster: Cluster, *, is_chained: bool) -> None:
    file = cluster.directory / "audit.log"
    cluster.request("DELETE", "sys/audit/file")
    file.unlink(missing_ok=True)
    cluster.request("PUT", "sys/audit/file", {"type": "file", "options": {"file_path": str(file), "chain": is_chained}})
