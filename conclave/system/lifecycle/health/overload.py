"""Reports in a node's health that it is overloaded: the condition `overload` in `sys/health`.

There are three *symptoms*: requests that the node rejects for lack of capacity (*sheds*), slow commits, and restarts of
workers. A single burst is no overload, so a symptom must occur in several different seconds within its time window.
This module polls nothing: counters call it when they rise, and `gauges.py` calls it after new commits.
"""

import asyncio
from collections import deque
from typing import Final, NamedTuple

from conclave.cluster.health import Check
from conclave.core.local_node import LocalNode

COMMIT_MILLISECONDS_MAX: Final = 250
"""The same limit as in the alert `ConclaveSlowCommits` of the Helm chart."""
QUIET_SECONDS: Final = 15.0
"""The condition ends this long after the last symptom."""


class _Symptom(NamedTuple):
    message: str
    times: int  # it must occur in this many different seconds
    within_seconds: int


_SHED: Final = _Symptom("this node is overloaded, and keeps rejecting requests", times=5, within_seconds=30)
_SLOW: Final = _Symptom(
    f"commits take over {COMMIT_MILLISECONDS_MAX} ms; check the disks and the network", times=20, within_seconds=60
)
_WORKERS: Final = _Symptom("the workers of this node end repeatedly; check its memory", times=3, within_seconds=900)


class OverloadWatch:
    """Watches the metrics of one node."""

    def __init__(self, node: LocalNode) -> None:
        self._node = node
        # The last seconds in which each symptom has occurred, the oldest first.
        self._seconds = {each: deque[int](maxlen=each.times) for each in (_SHED, _SLOW, _WORKERS)}
        # The number of commits and their total duration, as of the last `check_commits`.
        self._commit_count = 0
        self._commit_milliseconds = 0.0
        self._end: asyncio.TimerHandle | None = None
        node.pipeline.metrics.requests_shed.watcher = lambda: self._note(_SHED)
        node.pipeline.metrics.worker_restarts.watcher = lambda: self._note(_WORKERS)

    def check_commits(self) -> None:
        """Judge the mean duration of the commits since the last call."""
        commits = self._node.pipeline.metrics.raft_commit_time
        new_count = commits.count - self._commit_count
        new_milliseconds = commits.total - self._commit_milliseconds
        self._commit_count = commits.count
        self._commit_milliseconds = commits.total
        if new_milliseconds > COMMIT_MILLISECONDS_MAX * new_count:
            self._note(_SLOW)

    def _note(self, symptom: _Symptom) -> None:
        health = self._node.health
        seconds = self._seconds[symptom]
        now = int(self._node.store.monotonic_seconds())
        if now in seconds:
            return
        seconds.append(now)
        if len(seconds) == symptom.times and now - seconds[0] <= symptom.within_seconds:
            # The message of the first symptom stays until the condition ends. The timer ends it with an empty message.
            health.report(Check.OVERLOAD, health.message(Check.OVERLOAD) or symptom.message)
            if self._end is not None:
                self._end.cancel()
            self._end = asyncio.get_running_loop().call_later(QUIET_SECONDS, health.report, Check.OVERLOAD, "")
