"""The prepared writes of a run, from the metrics of its leaders."""

from collections import Counter
from typing import Final

from tests.support.harness import Cluster

METRIC: Final = "vault.core.prepared_writes"


class PreparedWatch:
    """Adds up the counters of all processes. What a process has counted since the last reading ends with it."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._by_process: dict[object, Counter[tuple[str, str]]] = {}

    def collect(self) -> None:
        """Read the counters of the nodes that respond."""
        for node in self._cluster.alive():
            status, response = node.request("GET", "sys/metrics", token=self._cluster.token, seconds_max=2)
            if status == 200:
                series = [(each["Labels"], each["Count"]) for each in response["Counters"] if each["Name"] == METRIC]
                counts = {(labels["origin"], labels["verdict"]): count for labels, count in series}
                self._by_process[node.process] = Counter(counts)

    def report(self) -> tuple[bool, str]:
        """Return whether a standby's write was committed, and a line for the report."""
        self.collect()
        counts = sum(self._by_process.values(), Counter[tuple[str, str]]())
        parts = [
            f"by {origin}s {counts[origin, 'committed']} committed and {counts[origin, 'refused']} refused"
            for origin in ("standby", "worker")
        ]
        return counts["standby", "committed"] > 0, f"prepared writes, at least: {'; '.join(parts)}"
