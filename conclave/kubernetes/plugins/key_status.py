"""The status of the KMS plugin: the id of the key's latest version, or the reason why the key cannot be used.

Kubernetes' API servers poll this status. A bad status makes all of them unready at once, although each can go on with the
keys in its memory. So a failure is reported only when it has lasted for `GRACE_SECONDS`.

A *check* asks the vault for the latest version of the transit key, and tries that version (`transit_key.py`). One thread
makes all checks, one after the other, and no node serves stale reads. So whichever nodes respond, the status never falls
back to an older version, unless the key itself was replaced or restored.
"""

import logging
import threading
import time
from collections import Counter
from typing import Final, NamedTuple, override

from conclave.agent.errors import AgentError
from conclave.agent.metrics import Metrics
from conclave.agent.threads import Worker
from conclave.client.errors import CommandError
from conclave.formats.backoff import backoff_seconds
from conclave.kubernetes.plugins.transit_key import TransitKey, Version

log = logging.getLogger(__name__)

GRACE_SECONDS: Final = 30.0
"""How long checks must fail without a break. An election or the restart of a node is shorter."""
CHECK_SECONDS_MAX: Final = 5.0
WAIT_SECONDS_MAX: Final = 1.0
"""How long a call waits for its own check if there is an earlier result. Probes of /readyz wait for the call."""
RETRY_SECONDS_MAX: Final = 2.0
INTERVAL_SECONDS: Final = 60.0
"""Between checks that no call asks for. They keep the plugin's own readiness current."""


class Current(NamedTuple):
    """The latest version, and its id."""

    version: Version
    key_id: str


class KeyStatus(Worker):
    """Checks the key; for any thread.

    The worker's thread runs the checks in `step`, and numbers them. `_begun` and `_finished` are the numbers of the last
    check that has begun and finished. `report` needs a check that begins after its call, so it sets `_wanted` to the next
    number, wakes the thread, and waits until `_finished` reaches that number. Without such a request, the next check is at
    `_due_at`.

    Attributes:
        reported: the last result of `report`.
    """

    def __init__(self, key: TransitKey, metrics: Metrics) -> None:
        super().__init__()
        self.reported: Current | None = None
        self._key = key
        self._metrics = metrics
        self._checked = threading.Condition()
        self._current: Current | None = None
        self._uses: Counter[Version] = Counter()  # how often each version has become the latest one
        self._failure = "the vault has not responded yet"
        self._failures = 0  # the checks that have failed since the last success
        self._failing_since = 0.0  # a time of `time.monotonic`, like `_due_at`
        self._begun = self._finished = self._wanted = 0  # numbers of checks
        self._due_at = 0.0
        metrics.add_counter("key.check.failure", "Failed trials of the key.")
        metrics.add_gauge(
            "key.version", "The key's latest version.", lambda: self._current.version.number if self._current else 0
        )

    def report(self, deadline: float) -> Current:
        """Check the key, and return its latest known version before a deadline of `time.monotonic`.

        Raises:
            AgentError: no check has ever succeeded, or none for `GRACE_SECONDS`.
        """
        with self._checked:
            wanted = self._wanted = self._begun + 1  # a running check may have missed a rotation
            self.wake()
            wait_seconds = min(WAIT_SECONDS_MAX if self._current else CHECK_SECONDS_MAX, deadline - time.monotonic())
            self._checked.wait_for(lambda: self._finished >= wanted, wait_seconds)
            has_failed_for_long = self._failures > 0 and time.monotonic() - self._failing_since >= GRACE_SECONDS
            if self._current is None or has_failed_for_long:
                raise AgentError(self._failure)
            self.reported = self._current
            return self._current

    def problem(self) -> str:
        """Say why the last check failed; "" if it succeeded."""
        return self._failure

    @override
    def step(self) -> float:
        with self._checked:
            is_requested = self._wanted > self._begun
            if not is_requested and time.monotonic() < self._due_at:
                return time.time() + self._due_at - time.monotonic()  # `Worker` expects a time of the wall clock.
            self._begun += 1
        began_at = time.monotonic()
        outcome: Version | CommandError
        try:
            outcome = self._key.check(began_at + CHECK_SECONDS_MAX)
        except CommandError as error:
            outcome = error
        with self._checked:
            if isinstance(outcome, CommandError):
                pause_seconds = self._fail(outcome, began_at)
            else:
                pause_seconds = self._succeed(outcome)
            self._finished = self._begun
            self._due_at = time.monotonic() + pause_seconds
            self._checked.notify_all()
        return time.time() + pause_seconds

    def _fail(self, error: CommandError, began_at: float) -> float:
        """Record a failure, and return the pause before the next check.

        The pause is short. With a long one, two checks could each meet a brief election, and look like one long outage.
        """
        self._metrics.count("key.check.failure")
        if not self._failures:
            self._failing_since = began_at
        self._failure = " ".join(str(error).split())
        if self._failures % 30 == 0:  # at the first failure, and then about once a minute
            log.warning("cannot use the key", extra={"reason": self._failure})
        self._failures += 1
        return backoff_seconds(self._failures, longest_seconds=RETRY_SECONDS_MAX)

    def _succeed(self, version: Version) -> float:
        """Record a success, and return the pause."""
        if self._failures:
            log.info("the key can be used")
        self._failure = ""
        self._failures = 0
        before = self._current
        if before is None or version != before.version:
            # Kubernetes forbids reusing a key id. After a restore, an earlier version can be the latest again, so its id
            # then gets a suffix: the number of its earlier uses.
            self._current = Current(version, version.key_id(returns=self._uses[version]))
            self._uses[version] += 1
            log.info("new key id", extra={"key_id": self._current.key_id})
            if before and version.number <= before.version.number:
                log.error(
                    "the key was replaced or restored; rewrite all Secrets before an API server restarts",
                    extra={"lost_key_id": before.key_id},
                )
        return INTERVAL_SECONDS
