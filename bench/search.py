"""Measures search on a standby and on the leader: the first search, later ones, and reads beside them.

Half of the secrets are in 500 folders, `team-7/app-123`; the others are in one, `flat/app-123`. A second mount has all its
names in one folder, for pages of a listing.
"""

import argparse
import http.client
import statistics
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlencode, urlsplit

import msgspec

from bench.harness import load
from bench.harness.clusters import ONE_WORKER, Cluster, NotReady, temporary_cluster
from bench.harness.load import LoadOptions, Target
from bench.reporting import results
from bench.reporting.tables import Row, Table
from tests.support.harness import Node

WRITERS: Final = 32
TEAMS: Final = 500
PAGE: Final = 100
READERS: Final = (1, 16)
"""The connections of the loads beside searches."""
POLICIES: Final = {
    "everything": {"secret/*": '["read", "list"]'},
    "one team": {
        "secret/metadata/": '["list"]',
        "secret/metadata/team-7/*": '["list"]',
        "secret/data/team-7/*": '["read"]',
    },
    "names only": {"secret/metadata/*": '["list"]'},
    "`+` rules": {"secret/metadata/*": '["list"]', "secret/data/+/public/*": '["read"]'},
}
SEARCHES: Final = (
    ("a word in every secret", "everything", "password"),
    ("a rare word", "everything", "team-7/app-7"),
    ("an absent word", "everything", "nowhere"),
    ("two common words that never meet", "everything", "team- flat/"),
    ("a word in every secret", "one team", "password"),
    ("a word in every hidden key", "names only", "password"),
    ("a word in every hidden key", "`+` rules", "password"),
)
"""A description, the policy of the token, and the query."""


class Connection:
    """One open connection to a node, so that the figures do not include its setup."""

    def __init__(self, node: Node, token: str) -> None:
        self._connection = http.client.HTTPConnection(urlsplit(node.address).netloc, timeout=120)
        self._headers = {"X-Vault-Token": token}

    def milliseconds(self, method: str, path: str, fields: Any = None) -> float:
        """Send a request, and return its duration."""
        body = None if fields is None else msgspec.json.encode(fields)
        began = time.perf_counter()
        self._connection.request(method, f"/v1/{path}", body, self._headers)
        response = self._connection.getresponse()
        content = response.read()
        if response.status >= 300:
            raise NotReady(f"{method} {path}: {response.status} {content[:200]!r}")
        return (time.perf_counter() - began) * 1e3

    def search(self, query: str) -> float:
        """Get the first page of a search, and return its duration."""
        return self.milliseconds("GET", "sys/search?" + urlencode({"query": query, "limit": PAGE}))

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()


def _fill(node: Node, token: str, count: int, writer: int) -> None:
    with closing(Connection(node, token)) as connection:
        for number in range(writer, count, WRITERS):
            path = f"team-{number % TEAMS}/app-{number}" if number < count // 2 else f"flat/app-{number}"
            data = {"username": "app", "password": f"{number:032}", "host": "db.example.com"}
            connection.milliseconds("POST", f"secret/data/{path}", {"data": data})
            connection.milliseconds("POST", f"names/app-{number}", data)
            if number % 10 == 0:
                metadata = {"custom_metadata": {"owner": f"person-{number % 97}"}}
                connection.milliseconds("POST", f"secret/metadata/{path}", metadata)


def _prepare(cluster: Cluster, count: int) -> dict[str, str]:
    """Write the secrets, and return a token for each policy."""
    cluster.request("POST", "sys/mounts/secret", {"type": "kv-v2"})
    cluster.request("POST", "sys/mounts/names", {"type": "kv"})
    with ThreadPoolExecutor(WRITERS) as threads:
        list(threads.map(partial(_fill, cluster.leader(), cluster.token, count), range(WRITERS)))
    tokens = {}
    for number, (name, rules) in enumerate(POLICIES.items()):
        policy = "\n".join(f'path "{path}" {{ capabilities = {granted} }}' for path, granted in rules.items())
        cluster.request("POST", f"sys/policies/acl/p{number}", {"policy": policy})
        created = cluster.request("POST", "auth/token/create", {"policies": [f"p{number}"]})
        tokens[name] = msgspec.json.decode(created.body)["auth"]["client_token"]
    return tokens


def _first_requests(cluster: Cluster, token: str, count: int, repeats: int) -> Table:
    node = cluster.standbys()[0]
    with closing(Connection(node, token)) as searcher, closing(Connection(node, cluster.token)) as lister:
        before_bytes = _heap_bytes(node)
        first_search = searcher.search("nowhere")
        index_bytes = _heap_bytes(node) - before_bytes
        first_page = lister.milliseconds("LIST", f"names/?limit={PAGE}")
        later = []
        for number in range(repeats):
            cluster.request("POST", f"names/new-{number}", {"k": "v"})
            later.append(lister.milliseconds("LIST", f"names/?limit={PAGE}&after=app-{number}"))
    rows: list[Row] = [
        ("the first search on a node, which builds the index, ms", first_search),
        ("memory of the index, MB", index_bytes / 1e6),
        (f"the first page of {PAGE} names from a folder of {count:,}, ms", first_page),
        ("a later page, after a write to the folder, ms", statistics.median(later)),
    ]
    return Table((f"{count:,} secrets", "measured"), rows)


def _heap_bytes(node: Node) -> int:
    """Return a node's resident memory without the mapped state file."""
    assert node.process is not None, "the node runs"
    status = Path(f"/proc/{node.process.pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) * 1024 for line in status if line.startswith("RssAnon:"))


def _searches(node: Node, tokens: dict[str, str], repeats: int) -> Table:
    rows: list[Row] = []
    for description, policy, query in SEARCHES:
        with closing(Connection(node, tokens[policy])) as connection:
            durations = [connection.search(query) for _ in range(repeats)]
        rows.append((description, policy, statistics.median(durations), max(durations)))
    return Table((f"first page of {PAGE} results", "the token may see", "median, ms", "worst, ms"), rows)


@contextmanager
def _searching(node: Node, tokens: dict[str, str]) -> Iterator[list[float]]:
    """Send all `SEARCHES` in turn, without a pause; yield the list of their durations."""
    durations: list[float] = []
    is_done = threading.Event()

    def search() -> None:
        while not is_done.is_set():
            for _, policy, query in SEARCHES:
                with closing(Connection(node, tokens[policy])) as connection:
                    durations.append(connection.search(query))

    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(search)
        try:
            yield durations
        finally:
            is_done.set()
        running.result()


def _reads_beside(node: Node, tokens: dict[str, str], arguments: argparse.Namespace) -> Table:
    half = arguments.count // 2
    target = Target("GET", "secret/data/flat/app-{n}", count=half, first=half)
    rows: list[Row] = []
    for connections in READERS:
        options = LoadOptions(connections, arguments.seconds)
        read: Callable[[], load.Load] = partial(load.run, node.address, [target], options, token=tokens["everything"])
        alone, beside, searches = [], [], []
        for _ in range(arguments.rounds):
            alone.append(read().p99_ms)
            with _searching(node, tokens) as durations:
                beside.append(read().p99_ms)
            searches += durations
        normal, slowed = statistics.median(alone), statistics.median(beside)
        rows.append((connections, normal, slowed, f"{slowed / normal:.1f}", statistics.median(searches)))
    return Table(("reading connections", "p99 of reads, ms", "beside searches, ms", "ratio", "median search, ms"), rows)


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    with temporary_cluster(ONE_WORKER) as cluster:
        tokens = _prepare(cluster, arguments.count)
        first = _first_requests(cluster, tokens["everything"], arguments.count, arguments.repeats)
        searches = _searches(cluster.standbys()[0], tokens, arguments.repeats)
        with closing(Connection(cluster.leader(), tokens["everything"])) as connection:
            connection.search("nowhere")
        return {"tables": [first, searches, _reads_beside(cluster.leader(), tokens, arguments)]}


def main() -> None:
    """Run the benchmark."""
    parser = results.new_parser("bench.search", __doc__)
    parser.add_argument("--count", type=int, default=100_000, help="secrets (100000)")
    parser.add_argument("--repeats", type=int, default=20, help="repetitions of each search (20)")
    parser.add_argument("--seconds", type=int, default=3, help="duration of each load (3)")
    parser.add_argument("--rounds", type=int, default=3, help="rounds of reads with and without searches (3)")
    results.run("search", parser.parse_args(), _measure, ONE_WORKER.workers)


if __name__ == "__main__":
    main()
