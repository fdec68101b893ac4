"""The cost of recording reads. One cluster serves both sides: the setting is switched between them."""

from functools import partial
from typing import Final

from bench.harness.clusters import temporary_cluster
from bench.harness.load import Target
from bench.observing.rounds import Plan, Ratio, Side, compare

SECRETS: Final = 1000


def measure(plan: Plan) -> list[Ratio]:
    """Compare random reads without and with recording. A round is too short for a flush; the guide has its cost."""
    with temporary_cluster(plan.program) as cluster:
        cluster.request("POST", "sys/mounts/secret", {"type": "kv-v2"})
        for number in range(SECRETS):
            cluster.request("POST", f"secret/data/s{number}", {"data": {"password": "x" * 32}})
        reads = [Target("GET", "secret/data/s{n}", count=SECRETS)]
        off, on = (
            Side(cluster, reads, switch=partial(cluster.request, "POST", "sys/reports/config", {"record_reads": is_on}))
            for is_on in (False, True)
        )
        return compare("kv reads while they are recorded", off, on, plan)
