"""Keeps the inputs of templates current: renews them, fetches them again, and retries after failures.

A *query* is one input, such as the read of a secret, and its *result* is the last response (`queries.py`). The query's
*subject* is the set of paths whose events on the server concern it (`agent/mounts.py`).

A failure never removes a result, so files keep their last good content. An event only makes the next fetch due earlier.
Only the templates' thread changes the results. The events' thread only marks their subjects as outdated.
"""

import logging
import threading
import time
from collections.abc import Callable, Collection, Iterable
from typing import Final

from msgspec import Struct

from conclave.agent.auth.auto_auth import AutoAuth
from conclave.agent.config import Config
from conclave.agent.errors import is_denial
from conclave.agent.leases import renewed
from conclave.agent.metrics import Metrics
from conclave.agent.mounts import Subject
from conclave.agent.subscription import Subscription
from conclave.agent.templates.queries import Fetcher, Query, Result
from conclave.agent.threads import NEVER
from conclave.agent.upstream import Document, Upstream
from conclave.client.errors import CommandError
from conclave.client.events import Change
from conclave.formats.backoff import backoff_seconds

log = logging.getLogger(__name__)

BURST_SECONDS: Final = 0.25
"""The least time between a fetch and the next one that an event causes."""


class Unavailable(Exception):
    """An input has no result yet; the cause is logged."""


class _Entry(Struct):
    """The state of one query. Its times are those of `time.time`."""

    result: Result | None = None  # of the last successful fetch
    token: str = ""  # the agent's token at the last fetch, successful or not
    due_at: float = 0.0  # when to renew or fetch next
    failures: int = 0  # failed fetches since the last successful one
    fault: str = ""  # the error of the last failed fetch
    fetched_at: float = 0.0  # when the last fetch began
    subject: Subject | None = None  # None if no events are watched for it


class Sources:
    """The results of all queries in use.

    Attributes:
        followers: called when an event needs a `refresh`.
    """

    def __init__(
        self, config: Config, auth: AutoAuth, upstream: Upstream, metrics: Metrics, events: Subscription | None = None
    ) -> None:
        self.followers: list[Callable[[], object]] = []
        self._auth = auth
        self._upstream = upstream
        self._metrics = metrics
        self._fetcher = Fetcher(upstream, config.template_config)
        self._retries_max = upstream.settings.retries_max or config.vault.retry.retries_max
        self._entries: dict[Query, _Entry] = {}
        self._events = events
        self._outdated: set[Subject] = set()
        self._lock = threading.Lock()
        if events:
            events.followers.append(self._follow_event)
            events.gap_followers.append(self._follow_gap)

    @property
    def due_at(self) -> float:
        """The time of the next `refresh`."""
        return min((entry.due_at for entry in self._entries.values()), default=NEVER)

    @property
    def exhausted_error(self) -> str:
        """The error of a query that has used up its retries; "" if there is none."""
        return next((entry.fault for entry in self._entries.values() if entry.failures > self._retries_max), "")

    def get(self, query: Query) -> Document:
        """Return the response to a query; the first call fetches it.

        Raises:
            Unavailable: there is none yet.
        """
        if query not in self._entries:
            self._fetch(query, self._entries.setdefault(query, _Entry()))
        result = self._entries[query].result
        if result is None:
            raise Unavailable
        return result.response

    def refresh(self) -> set[Query]:
        """Renew or fetch the results that are due; return the queries with a new response."""
        changed = set()
        with self._lock:
            outdated = self._outdated
            self._outdated = set()
        for query, entry in self._entries.items():
            if entry.subject in outdated:
                entry.due_at = min(entry.due_at, entry.fetched_at + BURST_SECONDS)
            old = entry.result
            if not self._has_old_token(query, entry):
                is_due = time.time() >= entry.due_at
                if not is_due:
                    continue
                is_renewed = self._renew(entry)
                if is_renewed:
                    continue
            self._fetch(query, entry)
            if entry.result and (old is None or entry.result.response != old.response):
                changed.add(query)
        return changed

    def _has_old_token(self, query: Query, entry: _Entry) -> bool:
        """Tell whether a result must be fetched again because the agent has a new token."""
        if entry.token == self._auth.token:
            return False
        # Leases are revoked with their token. A certificate without a lease outlives the token.
        is_unleased = entry.result is not None and not entry.result.lease
        outlives_token = query.kind == "certificate" and is_unleased and not entry.failures
        return not outlives_token

    def keep_only(self, queries: Collection[Query]) -> None:
        """Forget all other queries; their leases expire. Watch the rest."""
        self._entries = {query: entry for query, entry in self._entries.items() if query in queries}
        if self._events:
            self._events.watch(entry.subject for entry in self._entries.values() if entry.subject)

    def leased(self) -> list[tuple[Query, Result]]:
        """Return the results with a lease of the current token; from any thread."""
        leased = []
        for query, entry in self._entries.copy().items():
            if not entry.result or not entry.result.lease:
                continue
            if entry.token == self._auth.token and not entry.failures:
                leased.append((query, entry.result))
        return leased

    def resume(self, results: Iterable[tuple[Query, Result]]) -> None:
        """Continue with the leases of an earlier agent that had the same token; before the start."""
        for query, result in results:
            if result.lease and result.lease.ends_at > time.time():
                # A renewal at once reveals a lease that was revoked meanwhile.
                due_at = 0 if result.lease.is_renewable else result.due_at
                self._entries[query] = _Entry(result, token=self._auth.token, due_at=due_at)

    def _follow_event(self, change: Change) -> None:
        self._mark_outdated(lambda subject: subject.covers(change.name))

    def _follow_gap(self, missed: Collection[Subject]) -> None:
        """Mark the subjects whose events may have been missed."""
        self._mark_outdated(lambda subject: any(each.includes(subject) for each in missed))

    def _mark_outdated(self, test: Callable[[Subject], bool]) -> None:
        """Mark the subjects that pass a test, for the next `refresh`; from any thread."""
        subjects = {entry.subject for entry in self._entries.copy().values() if entry.subject and test(entry.subject)}
        with self._lock:
            self._outdated |= subjects
        if subjects:
            for follower in self.followers:
                follower()

    def _renew(self, entry: _Entry) -> bool:
        """Try to renew the lease of a result; return False if the query must be fetched instead."""
        if entry.failures or not entry.result or not entry.result.lease:
            return False
        lease = renewed(entry.result.lease, self._upstream)
        if lease:
            entry.result = Result(entry.result.response, lease.due_at, lease)
            entry.due_at = lease.due_at
        return lease is not None

    def _fetch(self, query: Query, entry: _Entry) -> None:
        def on_subject(subject: Subject | None) -> None:
            # A disabled mount gives no subject. It may come back, so the earlier subject is still watched.
            entry.subject = subject or entry.subject

        token = self._auth.token
        entry.fetched_at = time.time()
        try:
            entry.result = self._fetcher.fetch(query, token, is_first=entry.result is None, on_subject=on_subject)
        except CommandError as error:
            entry.failures += 1
            pause = backoff_seconds(entry.failures)
            entry.due_at = time.time() + pause
            entry.fault = str(error)
            self._metrics.count("template.failure")
            log.warning("cannot fetch", extra={"path": query.path, "reason": entry.fault, "retry_in": f"{pause:.1f}s"})
            if is_denial(error):
                self._auth.report_denied(token)
        else:
            entry.due_at = entry.result.due_at
            entry.failures = 0
        entry.token = token
