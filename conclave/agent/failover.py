"""Chooses among the addresses of a cluster and its secondaries: the active node if one is known, otherwise a standby.

Each `Node` is a thread (a `Worker` of `threads.py`) that asks one address for `sys/health`, so a frozen node delays neither
a request nor the checks of the others. `Nodes` collects the results and ranks the nodes. `Failover` sends each request in
that order.
"""

import enum
import logging
import threading
import time
from collections.abc import Callable, Mapping
from typing import Final, override

from conclave.agent.errors import SEALED, SECONDARY, is_unrouted
from conclave.agent.threads import Worker
from conclave.agent.upstream import Request, TlsContextCache, Upstream
from conclave.client.connection import Reply
from conclave.client.errors import CommandError, Intercepted, NoResponse
from conclave.formats.backoff import backoff_seconds
from conclave.formats.redaction import shown_address

log = logging.getLogger(__name__)

CHECK_SECONDS: Final = 3.0
"""The pause between health checks while a node is active."""
SEARCH_SECONDS_MAX: Final = 1.0
"""The longest pause between health checks while no node is active."""
CHECK_TIMEOUT_SECONDS: Final = 2.0
_DR_SECONDARY_STATUS: Final = 472
_DOWN_REASONS: Final = {501: "not initialized", 503: "sealed"}


class State(enum.IntEnum):
    """What is known of a node, in the order of preference."""

    ACTIVE = 0
    STANDBY = 1
    UNKNOWN = 2
    SECONDARY = 3  # it may have been promoted since its last check
    DOWN = 4

    @property
    def may_serve(self) -> bool:
        return self not in (State.SECONDARY, State.DOWN)


class Node(Worker):
    """One address, and its health checks; `reason` says why it does not serve."""

    def __init__(self, upstream: Upstream, nodes: Nodes) -> None:
        super().__init__()
        self.address = upstream.settings.address
        self.state = State.UNKNOWN
        self.reason = ""
        self.failed_at = 0.0  # the monotonic time at which it was last found down
        self._upstream = upstream
        self._nodes = nodes
        self._searches = 0  # checks in a row while no node was active

    @override
    def step(self) -> float:
        state, reason = self._check()
        self._nodes.record(self, state, reason)
        if self._nodes.has_active:
            self._searches = 0
            pause = CHECK_SECONDS
        else:
            self._searches += 1
            pause = backoff_seconds(self._searches, first_seconds=0.1, longest_seconds=SEARCH_SECONDS_MAX)
        return time.time() + pause

    def _check(self) -> tuple[State, str]:
        try:
            status = self._upstream.send(Request("GET", "/v1/sys/health", {}), CHECK_TIMEOUT_SECONDS).status
        except CommandError as error:
            # A proxy in front of the node may block `sys/health`, and still pass other requests on.
            may_be_hidden = isinstance(error, Intercepted) and error.received_status < 500
            return State.UNKNOWN if may_be_hidden else State.DOWN, str(error)
        if status == _DR_SECONDARY_STATUS:
            return State.SECONDARY, "a DR secondary"
        if status >= 500:
            return State.DOWN, _DOWN_REASONS.get(status, f"status {status}")
        return State.ACTIVE if status == 200 else State.STANDBY, ""


class Nodes:
    """The health of all addresses, for any thread. The process must start each of `members`.

    Attributes:
        down_since: the monotonic time since which all nodes are down or secondaries; None if they are not.
        down_followers: called when a node has gone down.
    """

    def __init__(self, upstreams: list[Upstream]) -> None:
        self.members = [Node(upstream, self) for upstream in upstreams]
        self.down_since: float | None = None
        self.down_followers: list[Callable[[], object]] = []
        self._is_known = threading.Event()  # set once a node may serve, or all are known not to
        self._lock = threading.Lock()

    @property
    def has_active(self) -> bool:
        return any(node.state is State.ACTIVE for node in self.members)

    @property
    def reasons(self) -> str:
        """Why nodes do not serve, in one line."""
        return "; ".join(f"{shown_address(node.address)}: {node.reason}" for node in self.members if node.reason)

    def ranked(self) -> list[Node]:
        """Return the nodes that are worth a request, best first; all if all are down.

        Of two active nodes, the one that was down more recently comes last: it may be an old primary.
        """
        # Without a health check, the first address would be chosen, and it may be that of a frozen node.
        if not self._is_known.is_set():
            self._is_known.wait(CHECK_TIMEOUT_SECONDS)
        ranked = sorted(self.members, key=lambda node: (node.state, node.failed_at))
        not_down = [node for node in ranked if node.state is not State.DOWN]
        return not_down or ranked

    def report_failed(self, node: Node, reason: str) -> None:
        """Avoid a node until its next good health check."""
        self.record(node, State.SECONDARY if reason == SECONDARY else State.DOWN, reason)

    def record(self, node: Node, state: State, reason: str) -> None:
        """Note the state of a node."""
        with self._lock:
            before = node.state
            node.state = state
            node.reason = reason
            if state is State.DOWN:
                node.failed_at = time.monotonic()
            are_all_down = not any(each.state.may_serve for each in self.members)
            if not are_all_down:
                self.down_since = None
            elif not self.down_since:
                self.down_since = time.monotonic()
        if are_all_down or state.may_serve:
            self._is_known.set()
        if state is before:
            return
        address = shown_address(node.address)
        if state is State.DOWN:
            log.warning("node is unavailable", extra={"address": address, "reason": reason})
            for follower in self.down_followers:
                follower()
        else:
            log.info("node is available", extra={"address": address, "state": state.name.lower()})
        if before is State.ACTIVE or state is State.DOWN:  # Another node may take over, so check all of them now.
            for each in self.members:
                each.wake()


class Failover(Upstream):
    """A server with several addresses. A request goes on to the next node only if it cannot have had an effect.

    Attributes:
        upstreams: the connections to each address.
    """

    def __init__(self, trust: TlsContextCache, nodes: Nodes, upstreams: Mapping[str, Upstream]) -> None:
        super().__init__(trust)
        self.nodes = nodes
        self.upstreams = upstreams

    @override
    def send(self, request: Request, timeout_seconds: float = 0) -> Reply:
        *others, last = self.nodes.ranked()
        for node in others:
            try:
                reply = self._send_to(node, request, timeout_seconds)
            except CommandError as error:
                was_never_sent = isinstance(error, NoResponse) and not error.is_sent
                # `is_unrouted`: a proxy has responded with 3xx or 4xx itself, so the request has not reached the node.
                if was_never_sent or is_unrouted(error):
                    continue
                raise
            if not _outage_in(reply):
                return reply
        # No other node is left, so the caller gets this node's reply or error, whatever it is.
        return self._send_to(last, request, timeout_seconds)

    def _send_to(self, node: Node, request: Request, timeout_seconds: float) -> Reply:
        try:
            reply = self.upstreams[node.address].send(request, timeout_seconds)
        except CommandError as error:
            if not is_unrouted(error):  # A proxy that blocks this path may pass other paths on.
                self.nodes.report_failed(node, str(error))
            raise
        if reason := _outage_in(reply):
            self.nodes.report_failed(node, reason)
        return reply


def _outage_in(reply: Reply) -> str:
    """Return the error of a sealed node or a secondary; "" for any other reply.

    The error of a lost leader does not count, because the write may still be committed, and must not be sent again.
    """
    if reply.status == 503:
        for message in (SEALED, SECONDARY):
            if message.encode() in reply.body:
                return message
    return ""
