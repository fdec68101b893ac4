"""Follows the server's events with the agent's token, as server-sent events.

An event tells the agent that a secret or a lease has changed, so the agent can act before its next timer. The timers still
run, because policies may withhold any event, and the agent would not notice that.

A *cursor* is a position in the server's log of events. A *follower* is a function that is called back.

A stream is opened for one *scope*: the agent's token, and the subjects (paths of secrets or leases) to watch. When either
changes, the stream is interrupted, and the next step opens another. With the same token, the new stream continues at the old
one's cursor, so only added subjects have a *gap*: a time in which their events were not followed. Without a cursor, all
subjects have one. For example, a template reads a secret before any stream covers it, and so reads it again after the gap.
"""

import logging
import time
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Final, NamedTuple, override
from urllib.parse import quote, urlencode

from conclave.agent.auth.auto_auth import AutoAuth
from conclave.agent.errors import is_denial, is_final, is_outage
from conclave.agent.failover import Failover
from conclave.agent.mounts import Subject
from conclave.agent.threads import NEVER, Worker
from conclave.agent.upstream import Request, Upstream, rejection_of
from conclave.client.connection import Exchange
from conclave.client.errors import CommandError, NoResponse, Rejected, ServerError
from conclave.client.events import EVENT_STREAM, EVENTS_PATH, Change, EventReader
from conclave.formats.backoff import backoff_seconds

log = logging.getLogger(__name__)

SILENCE_SECONDS_MAX: Final = 25.0
"""The server sends a checkpoint every 10 s."""
RECONNECT_SECONDS_MAX: Final = 1.0
"""The longest pause while the server is down, sealed or a secondary. These attempts reach no audit log."""
REFUSED_SECONDS: Final = 300.0
"""The pause if the server has no events, or the token's capabilities do not allow them."""
DENIED_SECONDS: Final = 3600.0
"""The pause after a request that the audit log shows as denied."""
PATTERNS_MAX: Final = 128
QUERY_CHARACTERS_MAX: Final = 4000
"""Beyond these limits, the agent subscribes to all that its token may see. Load balancers reject long addresses."""
_FIRST_PAUSE_SECONDS: Final = 0.1
_OUTAGE_FAILURES_MAX: Final = 4
"""The most failures that count during an outage. The election after the outage causes other errors, whose pause grows with
that count up to `REFUSED_SECONDS`. Without this limit, a long outage would be followed by a long pause."""


class _Scope(NamedTuple):
    token: str = ""
    subjects: frozenset[Subject] = frozenset()


class Subscription(Worker):
    """One stream of events, which exists while there is something to watch.

    Its own thread repeats `step`, which blocks for as long as a stream lasts, and calls the followers.

    Args:
        types: patterns of event types; the first that the token may subscribe to applies.

    Attributes:
        is_live: whether events are arriving.
        followers: called with each event.
        gap_followers: called with the subjects whose events may have been missed until now.
    """

    def __init__(self, upstream: Upstream, auth: AutoAuth, types: Sequence[str]) -> None:
        super().__init__()
        self.is_live = False
        self.followers: list[Callable[[Change], object]] = []
        self.gap_followers: list[Callable[[frozenset[Subject]], object]] = []
        self._upstream = upstream
        self._auth = auth
        self._types = types
        self._subjects: frozenset[Subject] = frozenset()
        self._followed = _Scope()  # the scope of the last stream, to which the reader's cursor belongs
        self._reader = EventReader()
        # The first of these types is in use, and a denial removes it. If none is left, the allowed ones are looked up again.
        self._types_left: list[str] = []
        self._tried_token = ""
        self._retry_at = 0.0
        self._failures = 0
        self._notices: set[str] = set()
        auth.followers.append(self._reconnect)
        if isinstance(upstream, Failover):  # a frozen node would only be noticed by its silence
            upstream.nodes.down_followers.append(self._reconnect)

    def watch(self, subjects: Iterable[Subject]) -> None:
        """Replace the subjects; from any thread."""
        before, self._subjects = self._subjects, _widest(set(subjects))
        if self._subjects != before:
            self._reconnect()

    def lacking(self, capability: str, paths: Collection[str]) -> list[str] | None:
        """Return the paths at which the agent's token lacks a capability; None if it may not ask.

        Raises:
            CommandError: the server is unavailable.
        """
        try:
            response = self._upstream.call("PUT", "sys/capabilities-self", self._auth.token, {"paths": list(paths)})
        except CommandError as error:
            if is_final(error) or is_denial(error):
                return None
            raise
        granted = response.get("data") or {}
        return [path for path in paths if {"root", capability}.isdisjoint(granted.get(path) or ())]

    @override
    def step(self) -> float:
        scope = self._wanted()
        if not (scope.token and scope.subjects):
            return NEVER
        if scope.token != self._tried_token:  # A new token may have other rights, so earlier denials no longer count.
            self._tried_token = scope.token
            self._types_left = []
            self._retry_at = 0.0
        if time.time() >= self._retry_at:
            try:
                pause = self._subscribe(scope)
            except CommandError as error:
                pause = self._pause_after(error)
            self._retry_at = time.time() + pause
        return self._retry_at

    def _wanted(self) -> _Scope:
        return _Scope(self._auth.token, self._subjects)

    def _reconnect(self) -> None:
        self._reader.interrupt()
        self.wake()

    def _subscribe(self, scope: _Scope) -> float:
        """Follow a stream to its end, and return the pause before the next one."""
        if scope.token != self._followed.token:  # The new token may see events that the last one did not.
            self._reader.cursor = ""
        self._types_left = self._types_left or self._allowed_types()
        if not self._types_left:
            self._notice_missing_right()
            return REFUSED_SECONDS
        reply = self._upstream.send(self._request(scope), SILENCE_SECONDS_MAX)
        if reply.stream is None:
            raise rejection_of(reply, "GET", EVENTS_PATH + self._types_left[0])
        self._follow(reply.stream, scope)
        self._failures += 1  # The end of a stream counts as a failure. `_begin` resets the count when a stream starts.
        return backoff_seconds(self._failures, _FIRST_PAUSE_SECONDS, RECONNECT_SECONDS_MAX)

    def _allowed_types(self) -> list[str]:
        """Return the types that the token may subscribe to; all of them if it may not ask for its capabilities.

        Just trying each type would leave denied requests in the audit log.
        """
        denied = self.lacking("read", [EVENTS_PATH + each for each in self._types]) or ()
        return [each for each in self._types if EVENTS_PATH + each not in denied]

    def _request(self, scope: _Scope) -> Request:
        wanted = (pattern for subject in scope.subjects for pattern in subject.patterns)
        patterns = sorted({_cut_after_star(each) for each in wanted})
        query = urlencode([("path", pattern) for pattern in patterns], errors="surrogateescape")
        if len(patterns) > PATTERNS_MAX or len(query) > QUERY_CHARACTERS_MAX:
            query = "path=*"
        if any(each.is_nested for each in scope.subjects):
            query += "&namespaces=*"
        headers = {"accept": EVENT_STREAM, "last-event-id": self._reader.cursor}
        target = f"/v1/{EVENTS_PATH}{quote(self._types_left[0], safe='*')}?{query}"
        return Request("GET", target, self._upstream.headers_for(scope.token, headers))

    def _follow(self, stream: Exchange, scope: _Scope) -> None:
        try:
            for change in self._reader.read(stream, lambda: scope == self._wanted()):
                if change is None:  # The reader yields None once, when the stream has started.
                    self._begin(scope)
                    continue
                for follower in self.followers:
                    follower(change)
        except (NoResponse, Rejected) as error:  # If the cause lasts, the next request fails, and `step` handles that.
            log.debug("the stream of events has ended", extra={"reason": type(error).__name__})
        except LookupError, TypeError, AttributeError, ValueError, ServerError:
            # With the status 400, `_pause_after` treats this like a server without events.
            self._reader.cursor = ""
            raise Rejected("an event has an unknown format", 400) from None
        finally:
            self.is_live = False

    def _begin(self, scope: _Scope) -> None:
        """Tell `gap_followers` which subjects may have changed before this stream started, and mark the stream as live."""
        if self._reader.cursor:  # The stream continues the last one, so only new subjects have a gap.
            missed = scope.subjects - self._followed.subjects
        else:
            missed = scope.subjects
            log.info("following events", extra={"type": self._types_left[0]})
        if missed:
            for follower in self.gap_followers:
                follower(missed)
        self._followed = scope
        self._failures = 0
        self.is_live = True

    def _pause_after(self, error: CommandError) -> float:
        self._failures += 1
        if isinstance(error, Rejected) and error.status == 410:  # The events after the cursor are no longer kept.
            self._reader.cursor = ""
            return RECONNECT_SECONDS_MAX / 10
        if is_denial(error):
            return self._pause_after_denial(error)
        if is_final(error):
            self._notice(f"the server does not offer them ({error})")
            return REFUSED_SECONDS
        log.debug("no events for now", extra={"reason": str(error)})
        if is_outage(error):
            self._failures = min(self._failures, _OUTAGE_FAILURES_MAX)
            return backoff_seconds(self._failures, _FIRST_PAUSE_SECONDS, RECONNECT_SECONDS_MAX)
        return backoff_seconds(self._failures, _FIRST_PAUSE_SECONDS, REFUSED_SECONDS)

    def _pause_after_denial(self, error: CommandError) -> float:
        if "invalid token" in str(error):
            self._auth.report_denied(self._tried_token)
            return DENIED_SECONDS  # a new token ends the pause
        del self._types_left[:1]
        if self._types_left:  # The next type is tried at once.
            return 0
        self._notice_missing_right()
        return DENIED_SECONDS

    def _notice_missing_right(self) -> None:
        self._notice(f'the token needs the capability "read" at {EVENTS_PATH}{self._types[0]}')

    def _notice(self, reason: str) -> None:
        if reason not in self._notices:
            self._notices.add(reason)
            log.info("polling instead of following events", extra={"reason": reason})


def _cut_after_star(pattern: str) -> str:
    """A secret's name may contain `*`, so a pattern is cut after its first one: `a*b` becomes the wider `a*`."""
    start, star, _rest = pattern.partition("*")
    return start + star


def _widest(subjects: set[Subject]) -> frozenset[Subject]:
    """Leave out the secrets of watched directories, so that a new secret there needs no new stream."""
    # A subject's patterns differ only in their leading namespaces, so the first one shows whether it is a directory.
    directories = [each for each in subjects if each.patterns[0].endswith("*")]
    widest = []
    for subject in subjects:
        is_included = any(directory != subject and directory.includes(subject) for directory in directories)
        if not is_included:
            widest.append(subject)
    return frozenset(widest)
