"""The proxy's cache of key/value secrets. Source: Vault's page "Static secret caching".

The proxy subscribes to the server's events with its own token, and evicts a secret when an event reports its change. So a
secret is cached only while events are arriving. Its `Subject` says which events concern it (`agent/mounts.py`).

No event tells that a token has lost a right. So a response is served only to the token that has read it, and only for the
refresh interval. After that interval, the next request goes to the server, which checks the token again.

A *drop* evicts the entries whose `Subject` passes a test, after an event or a write through the proxy. A drop can overtake a
read: the server sends version 1, the event of version 2 arrives, and only then would version 1 be stored. So the latest drops
are remembered and counted. A read notes the count at its start, and `_store` applies all later drops to its response.

A *verdict* is the remembered result of `_subject`: a path's subject, or None if the path must not be cached.
"""

import logging
import re
import threading
import time
from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple
from urllib.parse import quote, unquote

from conclave.agent import config
from conclave.agent.errors import is_denial
from conclave.agent.metrics import Metrics
from conclave.agent.mounts import EVERYTHING, Mount, Subject
from conclave.agent.proxy.cache import BYTES_MAX, ENTRIES_MAX, hit, key_of
from conclave.agent.subscription import Subscription
from conclave.agent.threads import NEVER
from conclave.agent.upstream import Request, Upstream
from conclave.client.connection import Reply
from conclave.client.errors import CommandError
from conclave.client.events import Change
from conclave.client.responses import json_object

log = logging.getLogger(__name__)

OUTAGE_SECONDS_MAX: Final = 300.0
"""For how long after its refresh was due a secret is served while the server is unavailable."""
VERDICT_SECONDS: Final = 60.0
"""For how long the proxy remembers whether it gets the events of a path."""
DROPS_REMEMBERED: Final = 256
"""A response is not cached if more changes have arrived while it was on its way."""
_READ: Final = re.compile(
    r"""
    /v1/ [^?]* [^?/]            # a path without a last slash
    ( \? (version=\d+)? )?      # no other field in the query, such as list=true
    """,
    re.VERBOSE,
)
"""The target of a GET that may read a secret, such as `/v1/secret/data/db?version=2`."""
_CHANGE_OF_RIGHTS: Final = re.compile(
    r"""
    / ( revoke
      | identity/ (entity|group)
      | sys/ (polic|mounts|auth|remount|namespaces)  # "polic" begins both policy and policies
      )
    """,
    re.VERBOSE,
)
"""A write to a path with this text may change who can read any secret."""
_CLOSED_NAMESPACE: Final = re.compile(rb"namespace (has been locked|is sealed)")
"""The errors of a locked or sealed namespace have a 5xx status. They are denials, so no stale secret may replace them."""

type _Test = Callable[[Subject], bool]


class _Entry(NamedTuple):
    subject: Subject
    body: bytes
    stored_at: float
    expires_at: float  # not even served during an outage


class _Verdict(NamedTuple):
    subject: Subject | None
    expires_at: float


class StaticCache:
    """The cache of key/value secrets, in front of `forward`; for any thread."""

    def __init__(
        self,
        settings: config.Cache,
        upstream: Upstream,
        forward: Callable[[Request], Reply],
        events: Subscription,
        metrics: Metrics,
    ) -> None:
        self._settings = settings
        self._upstream = upstream
        self._forward = forward
        self._events = events
        self._metrics = metrics
        self._entries: dict[bytes, _Entry] = {}
        self._verdicts: dict[tuple[str, str], _Verdict] = {}  # by namespace and path
        self._drops: deque[_Test] = deque(maxlen=DROPS_REMEMBERED)
        self._drop_count = 0
        self._has_warned = False
        self._lock = threading.Lock()
        events.followers.append(self._follow_event)
        events.gap_followers.append(lambda _: self.clear())  # Events may have been missed.
        events.watch([EVERYTHING])

    def send(self, request: Request) -> Reply:
        """Serve a request from the cache or the server.

        Raises:
            CommandError: the server does not respond.
        """
        if request.method == "GET" and _READ.fullmatch(request.target):
            return self._read(request)
        try:
            return self._forward(request)
        finally:  # Evict now, because the writer's next read may come before the event of its write.
            if request.method in ("PUT", "POST", "PATCH", "DELETE", "RECOVER"):
                self._follow_write(_path_of(request))

    def clear(self) -> None:
        """Evict everything."""
        self._verdicts = {}
        self._drop(lambda _: True)

    def _follow_event(self, change: Change) -> None:
        self._drop(lambda subject: change.name in subject.patterns)

    def _follow_write(self, path: str) -> None:
        is_folder = path.endswith("/")  # as in the recovery of a folder
        if is_folder or _CHANGE_OF_RIGHTS.search(f"/{path}"):
            self._drop(lambda _: True)
        else:
            # Only the last segment of the name is compared: "db" of the pattern "secret/+/app/db". All patterns of a
            # subject end alike. Evicting a secret too many costs just one read.
            self._drop(lambda subject: path.endswith(subject.patterns[0].rpartition("/")[2]))

    def _read(self, request: Request) -> Reply:
        key = key_of(request)
        now = time.time()
        drop_count = self._drop_count
        entry = self._entries.get(key)
        is_live = self._events.is_live
        if entry and is_live and now < min(entry.stored_at + self._settings.refresh_seconds, entry.expires_at):
            return hit(self._metrics, entry.body, entry.stored_at)
        try:
            # A path with an entry is a key/value secret, so a response in another format is not a plugin's. It comes from a
            # gateway in front of the server, and must raise (`client/origin.py`).
            reply = self._forward(request._replace(may_be_raw=False) if entry else request)
        except CommandError as error:
            if is_denial(error):
                with self._lock:
                    self._entries.pop(key, None)
            elif stale := self._during_outage(key):
                return stale
            raise
        is_outage = reply.status >= 500 and not _CLOSED_NAMESPACE.search(reply.body)
        if is_outage:
            return self._during_outage(key) or reply
        with self._lock:
            self._entries.pop(key, None)
        if reply.status == 200 and is_live:
            new_entry = self._entry_for(request, reply.body, now)
            if new_entry:
                self._store(key, new_entry, drop_count)
        return reply

    def _during_outage(self, key: bytes) -> Reply | None:
        """Return the cached response in place of the server's failure, even if its refresh is due; None if it must not."""
        entry = self._entries.get(key)
        if entry is None or self._settings.refresh_behavior == "pessimistic" or time.time() >= entry.expires_at:
            return None
        return hit(self._metrics, entry.body, entry.stored_at)

    def _entry_for(self, request: Request, body: bytes, now: float) -> _Entry | None:
        """Return an entry for a response; None if it may change without an event, or the token's uses are counted."""
        response = json_object(body)
        token = request.headers.get("x-vault-token", "")
        metadata = (response.get("data") or {}).get("metadata")
        if response.get("mount_type") not in ("kv", "generic") or response.get("wrap_info"):
            return None
        if isinstance(metadata, dict) and metadata.get("deletion_time"):  # The version will vanish at that time.
            return None
        namespace = request.headers.get("x-vault-namespace", "")
        try:
            if (subject := self._subject(namespace, _path_of(request), token)) is None:
                return None
            limits = self._upstream.call("GET", "sys/internal/ui/token", token, namespace=namespace)["data"]
        except CommandError:
            return None
        # The TTL is rounded, so the token may expire up to a second earlier.
        token_seconds = NEVER if limits["ttl"] is None else limits["ttl"] - 1
        seconds = min(token_seconds, self._settings.refresh_seconds + OUTAGE_SECONDS_MAX)
        return None if limits["num_uses"] else _Entry(subject, body, now, now + seconds)

    def _subject(self, namespace: str, path: str, token: str) -> Subject | None:
        """Return the subject of a path, if the proxy's own token gets its events."""
        verdict = self._verdicts.get((namespace, path))
        if verdict is not None and time.time() < verdict.expires_at:
            return verdict.subject
        subject = self._look_up_subject(namespace, path, token)
        if len(self._verdicts) >= ENTRIES_MAX:
            self._verdicts = {}
        self._verdicts[namespace, path] = _Verdict(subject, time.time() + VERDICT_SECONDS)
        return subject

    def _look_up_subject(self, namespace: str, path: str, token: str) -> Subject | None:
        response = self._upstream.call("GET", f"sys/internal/ui/mounts/{quote(path)}", token, namespace=namespace)
        mount = Mount.of(response, path)
        subject = mount.subject(path) if mount.is_secret(path) else None
        if subject is None:
            return None
        full_path = f"{namespace.strip('/')}/{path}".lstrip("/")
        if self._may_subscribe(full_path):
            return subject
        if not self._has_warned:
            self._has_warned = True
            log.info('a secret is not cached: the token needs the capability "subscribe"', extra={"path": full_path})
        return None

    def _may_subscribe(self, full_path: str) -> bool:
        """Tell whether the proxy's token is known to get the events of a path, which includes its namespace."""
        proxy_namespace = self._upstream.settings.namespace
        if not full_path.startswith(proxy_namespace):
            return False
        denied = self._events.lacking("subscribe", [full_path.removeprefix(proxy_namespace)])
        if denied is None:  # The token may not ask for its capabilities.
            return False
        return not denied

    def _store(self, key: bytes, entry: _Entry, drop_count: int) -> None:
        """Keep an entry, unless a drop has concerned it since its read began. The oldest entries make room.

        `drop_count` is the value of `_drop_count` at the start of that read.
        """
        with self._lock:
            new_drop_count = self._drop_count - drop_count
            if new_drop_count > len(self._drops):  # A forgotten drop may have concerned this entry.
                return
            new_drops = (self._drops[-1 - back] for back in range(new_drop_count))
            if any(concerns(entry.subject) for concerns in new_drops):
                return
            self._entries[key] = entry
            size = sum(len(each.body) for each in self._entries.values())
            while len(self._entries) > ENTRIES_MAX or size > BYTES_MAX:
                oldest_key = next(iter(self._entries))
                size -= len(self._entries.pop(oldest_key).body)

    def _drop(self, test: _Test) -> None:
        with self._lock:
            self._drops.append(test)
            self._drop_count += 1
            for key in [key for key, entry in self._entries.items() if test(entry.subject)]:
                del self._entries[key]


def _path_of(request: Request) -> str:
    return unquote(request.target.partition("?")[0]).removeprefix("/v1/")
