"""Checks that last a whole run: no false alarm, no token with a changed lifetime, and equal states at the end."""

import contextlib
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import Final

from conclave.cluster.health import Check
from tests.e2e.processes.history import SHOWN_MAX
from tests.support.harness import WAIT_SECONDS_MAX, Cluster, Node, wait_until
from tests.support.state_damage import records_of

ALARMS: Final = {
    "the state is corrupt": Check.STATE,
    "a clock is wrong": Check.CLOCK,
    "the members' states differ": None,  # A majority is always healthy, so no fault explains a tie.
}
"""Messages in a node's log. Polling `sys/health` would miss a short alarm."""
LASTING_SECONDS: Final = 1800
BRIEF_SECONDS: Final = 2


class AlarmWatch:
    """Tells the alarms that a fault explains from false ones."""

    def __init__(self) -> None:
        self._explained: defaultdict[tuple[str, Check | None], set[int]] = defaultdict(set)  # numbers of lines

    @contextlib.contextmanager
    def expecting(self, node: Node, check: Check) -> Iterator[Callable[[], bool]]:
        """Allow an alarm of one node during a block; yield a function that tells whether it has been raised."""
        first = len(_lines(node))
        try:
            yield lambda: any(number >= first and each is check for number, each, _ in _alarms(node))
        finally:
            self._explained[node.name, check].update(range(first, len(_lines(node))))

    def complaints(self, node: Node) -> list[str]:
        """Return a node's false alarms."""
        false = [line for number, check, line in _alarms(node) if number not in self._explained[node.name, check]]
        return [f"{node.name} has raised a false alarm: {line}" for line in false[:SHOWN_MAX]]


def _lines(node: Node) -> list[str]:
    return node.log.read_text().splitlines()


def _alarms(node: Node) -> Iterator[tuple[int, Check | None, str]]:
    for number, line in enumerate(_lines(node)):
        yield from ((number, check, line) for text, check in ALARMS.items() if f": {text}" in line)


class TokenWatch:
    """Tokens that must stay valid, and tokens that must stay expired."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._valid_until: dict[str, float] = {}
        self._expired: list[str] = []

    def add_lasting(self, node: Node) -> None:
        """Create a token that outlives many faults."""
        self._valid_until[self._create(node, LASTING_SECONDS)] = time.monotonic() + LASTING_SECONDS * 2 / 3

    def add_expired(self, node: Node) -> None:
        """Create a brief token, and wait until it has expired."""
        token = self._create(node, BRIEF_SECONDS)
        wait_until(lambda: _status(node, token) == 403, "a brief token has expired", poll_seconds=0.1)
        self._expired.append(token)

    def complaints(self, when: str, unhealthy: Node | None = None) -> list[str]:
        """Ask all nodes about all tokens; an unhealthy node may respond with 503."""
        expected = {token: 200 for token, until in self._valid_until.items() if time.monotonic() < until}
        expected |= dict.fromkeys(self._expired, 403)
        found = []
        for node in self._cluster.nodes:
            for token, right in expected.items():
                status = _status(node, token, retried=(0,) if node is unhealthy else (0, 503))
                if status == 503:
                    break
                if status != right:
                    found.append(f"{node.name} answered {status} to a token, not {right}, {when}")
        return found

    def _create(self, node: Node, seconds: int) -> str:
        response = self._cluster.insist(node, "POST", "auth/token/create", {"ttl": seconds, "policies": ["default"]})
        return str(response["auth"]["client_token"])


def _status(node: Node, token: str, retried: tuple[int, ...] = (0, 503)) -> int:
    def ask() -> int:
        status = node.request("GET", "auth/token/lookup-self", token=token)[0]
        return 0 if status in retried else status

    return int(wait_until(ask, f"{node.name} answers to a token"))


def differing_states(nodes: list[Node], seconds_max: float = 2 * WAIT_SECONDS_MAX) -> list[str]:
    """Wait until the files of idle nodes have the same records, and return the differences that stay."""
    first, *others = nodes
    deadline = time.monotonic() + seconds_max
    while True:
        records = records_of(first.state).items()
        differing = {node.name: {key for key, _ in records ^ records_of(node.state).items()} for node in others}
        found = [f"{len(keys)} records of {first.name} and {name} differ" for name, keys in differing.items() if keys]
        if not found or time.monotonic() > deadline:
            return found
        time.sleep(0.2)  # The last entries are not flushed yet.
