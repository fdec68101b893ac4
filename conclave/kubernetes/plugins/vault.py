"""Calls the server for a plugin of kube-apiserver, and retries during elections, restarts and the plugin's next login.

All requests of the plugins are safe to repeat. So a call makes *rounds* until its deadline, and each round tries the nodes
one by one. A rejection of the request itself is final, unless it says that the token is invalid: the call then waits for
`AutoAuth`, which logs in again.
"""

import threading
import time
from collections.abc import Mapping
from typing import Final

from conclave.agent.auth.auto_auth import AutoAuth
from conclave.agent.errors import AgentError, is_final, is_outage
from conclave.agent.failover import Failover, Node
from conclave.agent.threads import NEVER
from conclave.agent.upstream import Document
from conclave.client.errors import CommandError, Rejected
from conclave.formats.backoff import backoff_seconds
from conclave.formats.redaction import shown_address

PATIENCE_SECONDS: Final = 15.0
"""The longest call. Once all nodes have been down for this long, calls fail after one attempt and do not pile up."""
FIRST_ATTEMPT_SECONDS: Final = 1.0
"""The timeout for one node in the first round.

A KMS call has 3 s, and a frozen node must leave time to try another. But the server may only be slow, so the timeout doubles
after each round that has lasted at least that long.
"""
ATTEMPT_SECONDS_MIN: Final = 0.05
PAUSE_SECONDS_MAX: Final = 0.25


class Vault:
    """The server, with the plugin's token; for any thread."""

    def __init__(self, failover: Failover, auth: AutoAuth) -> None:
        self._upstreams = failover.upstreams
        self._nodes = failover.nodes
        self._auth = auth
        self._logged_in = threading.Condition()
        self.is_closed = False
        auth.followers.append(self._announce_token)  # They are called after each change of the token.

    @property
    def is_down(self) -> bool:
        """Whether all nodes are unreachable, sealed or secondaries."""
        return self._nodes.down_since is not None

    def call(
        self, method: str, path: str, body: Mapping[str, object] | None = None, *, deadline: float = NEVER
    ) -> Document:
        """Return the `data` of the server's response; `deadline` is a time of `time.monotonic`.

        Raises:
            Rejected: the server refused the request.
            AgentError: it was unavailable until the deadline, or the plugin cannot log in.
        """
        deadline = min(deadline, time.monotonic() + PATIENCE_SECONDS)
        timeout_seconds = FIRST_ATTEMPT_SECONDS
        rounds = 0
        while True:
            token = self._auth.token
            began_at = time.monotonic()
            outcome = self._try_nodes(method, path, token, body, timeout_seconds, deadline) if token else None
            # `outcome` is the data, a text that says why no node gave it, or None if the plugin has no valid token.
            if isinstance(outcome, dict):
                return outcome
            now = time.monotonic()
            # In an outage of all nodes, the patience counts from the start of the outage, not only from that of the call.
            patience_ends_at = (self._nodes.down_since or now) + PATIENCE_SECONDS
            is_out_of_time = now + ATTEMPT_SECONDS_MIN >= min(deadline, patience_ends_at)
            is_over = is_out_of_time or self.is_closed
            # Without a token, waiting is also pointless if the server has rejected the login itself.
            if outcome is None and (is_over or (self._auth.failure and is_final(self._auth.failure))):
                raise AgentError(self.problem() or "the vault does not accept the plugin's token")
            if is_over:
                raise AgentError(f"the vault is unavailable: {outcome}")
            if now - began_at >= timeout_seconds:
                timeout_seconds *= 2
            rounds += 1
            pause_seconds = backoff_seconds(rounds, first_seconds=0.02, longest_seconds=PAUSE_SECONDS_MAX)
            self._pause(token, min(pause_seconds, deadline - now))

    def close(self) -> None:
        """Stop repeating requests, so that calls do not delay the exit."""
        self.is_closed = True

    def problem(self) -> str:
        """Say why calls cannot succeed at present; "" if they can."""
        if self.is_down:
            return f"the vault is unavailable: {self._nodes.reasons}"
        if failure := self._auth.failure:
            return f"the plugin cannot log in: {failure}"
        return "" if self._auth.token else "the plugin has not logged in yet"

    def _try_nodes(
        self,
        method: str,
        path: str,
        token: str,
        body: Mapping[str, object] | None,
        timeout_seconds: float,
        deadline: float,
    ) -> Document | str | None:
        """Ask each node once. Return the data, or why no node gave it, or None if the token is invalid."""
        reasons: list[str] = []
        for node in self._nodes.ranked():
            left_seconds = deadline - time.monotonic()
            if reasons and left_seconds < ATTEMPT_SECONDS_MIN:  # The first node is tried even without time left.
                break
            try:
                limit = max(min(timeout_seconds, left_seconds), ATTEMPT_SECONDS_MIN)
                response = self._upstreams[node.address].call(method, path, token, body, timeout_seconds=limit)
            except CommandError as error:
                if isinstance(error, Rejected) and error.status == 403 and "permission denied" in error.cause:
                    self._auth.report_denied(token)  # `AutoAuth` then checks whether the token is still valid.
                    if "invalid token" in error.cause:
                        return None
                if is_final(error):
                    raise
                reasons.append(self._note_failure(node, error))
            else:
                return dict(response.get("data") or {})
        return "; ".join(reasons)

    def _note_failure(self, node: Node, error: CommandError) -> str:
        reason = error.cause if isinstance(error, Rejected) else str(error)
        if not isinstance(error, Rejected) or is_outage(error):  # an election is no fault of this node
            self._nodes.report_failed(node, reason)
        return f"{shown_address(node.address)}: {reason}"

    def _pause(self, token: str, seconds: float) -> None:
        """Wait, but no longer than until there is another token."""
        with self._logged_in:
            self._logged_in.wait_for(lambda: self._auth.token != token, seconds)

    def _announce_token(self) -> None:
        with self._logged_in:
            self._logged_in.notify_all()
