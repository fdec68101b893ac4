"""The cost of the same work as a pki mount grows.

One node is filled through its API. At each size, a share of the certificates is revoked. Then each operation is timed,
while a client reads a secret again and again: its slowest read shows whether the leader kept serving.
"""

import argparse
import json
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from bench.harness import load
from bench.harness.clusters import CONCLAVE, Cluster, temporary_cluster
from bench.harness.load import LoadOptions, Target
from bench.harness.preparing import enable
from bench.reporting import results
from bench.reporting.tables import Row, Table

CHANGES: Final = 500
"""Certificates that are revoked, and later tidied, at each size."""
PAGE: Final = 1000


class Store:
    """A growing pki mount."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._node = cluster, cluster.leader()
        self._last_revoked = ""
        self.issued = self.revoked = 0
        enable(cluster)
        cluster.request("POST", "sys/mounts/pki", {"type": "pki"})
        self._request("POST", "root/generate/internal", common_name="Bench", key_type="ec")
        self._root_serials = set(self._page(""))
        self._request("POST", "roles/any", allow_any_name=True, key_type="ec", ttl="24h")
        self._request("POST", "config/crl", auto_rebuild=True, enable_delta=True, allow_expired_cert_revocation=True)
        self._request("POST", "config/crl", max_crl_entries=-1)

    def fill(self, issued: int, revoked: int) -> None:
        """Issue and revoke certificates until the mount has at least these numbers."""
        target = Target("POST", "pki/issue/any", json.dumps({"common_name": "www.example.com"}))
        while self.issued < issued:
            options = LoadOptions(64, 1 if issued - self.issued < 50_000 else 10)
            self.issued += load.run(self._node.address, [target], options, token=self._cluster.token).requests
        while self.revoked < revoked:
            serials = [each for each in self._page(self._last_revoked) if each not in self._root_serials]
            serials = serials[: revoked - self.revoked]
            self._revoke(serials)
            self.revoked, self._last_revoked = self.revoked + len(serials), serials[-1]
        self._request("GET", "crl/rotate")

    def measure(self) -> Table:
        """Time each operation."""
        issued = [self._request("POST", "issue/any", common_name="brief", ttl=1) for _ in range(CHANGES)]
        rows = [
            self._time(f"revoke {CHANGES}", lambda: self._revoke([each["serial_number"] for each in issued])),
            self._time("build the delta CRL", lambda: self._request("GET", "crl/rotate-delta")),
            self._time("build the full CRL", lambda: self._request("GET", "crl/rotate")),
            self._time("download the full CRL", lambda: self._cluster.request("GET", "pki/crl", node=self._node)),
            self._time(f"list a page of {PAGE:,}", lambda: self._page("40")),
        ]
        time.sleep(3)  # their lifetime and the safety buffer
        rows.append(self._time(f"tidy {CHANGES}", lambda: self._tidy(CHANGES)))
        rows.append(self._time("tidy nothing", lambda: self._tidy(0)))
        size = f"{self.issued:,} certificates, {self.revoked:,} revoked"
        return Table((size, "takes, ms", "slowest read meanwhile, ms"), rows)

    def _request(self, method: str, path: str, **fields: Any) -> Any:
        return self._cluster.request(method, f"pki/{path}", fields or None, node=self._node).json()["data"]

    def _page(self, after: str) -> list[str]:
        return list(self._request("LIST", f"certs?limit={PAGE}&after={after}")["keys"])

    def _revoke(self, serials: Sequence[str]) -> None:
        with ThreadPoolExecutor(8) as clients:
            list(clients.map(lambda serial: self._request("POST", "revoke", serial_number=serial), serials))

    def _tidy(self, expected: int) -> None:
        self._request("POST", "tidy", tidy_cert_store=True, tidy_revoked_certs=True, safety_buffer=1)
        self._cluster.wait("tidy has finished", lambda: self._request("GET", "tidy-status")["state"] == "Finished")
        status = self._request("GET", "tidy-status")
        assert status["cert_store_deleted_count"] == status["revoked_cert_deleted_count"] == expected, status

    def _time(self, name: str, work: Callable[[], object]) -> Row:
        done = threading.Event()
        with ThreadPoolExecutor(1) as reader:
            slowest = reader.submit(self._slowest_read, done)
            began = time.perf_counter()
            try:
                work()
            finally:
                done.set()
            seconds = time.perf_counter() - began
        return name, seconds * 1e3, slowest.result() * 1e3

    def _slowest_read(self, done: threading.Event) -> float:
        slowest = 0.0
        while not slowest or not done.wait(0.005):
            began = time.perf_counter()
            self._cluster.request("GET", "secret/data/ready", node=self._node)
            slowest = max(slowest, time.perf_counter() - began)
        return slowest


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    tables = []
    with temporary_cluster(CONCLAVE, size=1) as cluster:
        store = Store(cluster)
        for size in sorted(map(int, arguments.sizes.split(","))):
            store.fill(size, size * arguments.revoked // 100)
            tables.append(store.measure())
    return {"tables": tables}


def main() -> None:
    """Run the benchmark."""
    parser = results.new_parser("bench.certificate_store", __doc__)
    parser.add_argument("--sizes", default="5000,50000", help="numbers of certificates (5000,50000)")
    parser.add_argument("--revoked", type=int, default=5, choices=range(26), metavar="PERCENT", help="0 to 25 (5)")
    results.run("certificate-store", parser.parse_args(), _measure, CONCLAVE.workers)


if __name__ == "__main__":
    main()
