"""Caches responses with a new renewable token or lease, and renews these for as long as possible.

Only an identical request with the same token gets a cached response. A lease or child token is revoked with the token that
obtained it, its *parent*. So it is cached only if the agent *manages* the parent: that is the agent's own token, or one that
this cache renews. Revocations that pass through the agent evict their entries, and so do the server's events about revoked
and expired leases.

An entry has two purposes: it serves a repeated request, and it keeps its lease renewed. To end only the first, the entry
moves to a key with a prefix ("ending ", "orphan "), which no request has.

Source: Vault's page "Agent caching".
"""

import hashlib
import logging
import re
import threading
import time
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Final, override
from urllib.parse import unquote

from msgspec import Struct, structs

from conclave.agent.auth.auto_auth import AutoAuth
from conclave.agent.errors import AgentError
from conclave.agent.leases import Lease, lease_of, renewed
from conclave.agent.metrics import Metrics
from conclave.agent.mounts import Subject
from conclave.agent.subscription import Subscription
from conclave.agent.threads import NEVER, Worker
from conclave.agent.upstream import Request, Upstream
from conclave.client.connection import Reply
from conclave.client.events import Change
from conclave.client.responses import json_object

log = logging.getLogger(__name__)

ENTRIES_MAX: Final = 2048
BYTES_MAX: Final = 4 << 20
"""Beyond these limits, responses are forwarded without being cached or renewed."""
_REVOCATION: Final = re.compile(
    r"""
    / (?P<area> auth/token | sys (?:/leases)? )
    /revoke (?P<variant> -\w+ )?  # -self, -accessor, -orphan, -prefix or -force
    (?: / (?P<rest> .* ) )? $     # a lease id, or a prefix
    """,
    re.VERBOSE,
)
"""The end of a path that revokes tokens or leases, such as `/sys/leases/revoke-prefix/aws/creds`."""
_NEVER_CACHED: Final = re.compile(r"/(auth/token/renew|sys/(leases/)?renew|sys/wrapping/)")
_NOT_IN_KEY: Final = (
    "traceparent",
    "tracestate",
    "x-request-id",
    "x-vault-forward",
    "x-vault-inconsistent",
    "x-vault-index",
)
"""Headers that vary between identical requests. Any other one may hold credentials."""


class Entry(Struct, frozen=True):
    """A cached response.

    Attributes:
        key: the hash of its request.
        path: of its request, from /v1/ on.
        parent: `requester`, but "" for an orphan token.
        requester: the token of its request.
        accessor: of the token in the response.
    """

    key: bytes
    path: str
    # The entry is stored and served only while the agent manages its parent.
    parent: str
    # Evicting the requester also evicts this entry, even that of an orphan token. Only `_orphan_children` cuts this tie.
    requester: str
    accessor: str
    lease: Lease
    body: bytes
    stored_at: float

    @property
    def is_token(self) -> bool:
        """Whether the response has a new token, `lease.token`. Otherwise it has a secret, which that token has obtained."""
        return not self.lease.lease_id


class Cache(Worker):
    """The cache of proxied requests; its thread renews the entries."""

    def __init__(
        self, upstream: Upstream, auth: AutoAuth | None, metrics: Metrics, events: Subscription | None = None
    ) -> None:
        super().__init__()
        self._upstream = upstream
        self._auth = auth
        self._metrics = metrics
        self._entries: dict[bytes, Entry] = {}
        self._in_flight: dict[bytes, threading.Event] = {}  # by a request's key; set when that request has ended
        self._lock = threading.RLock()
        self._has_warned = False
        self._events = events
        if events:
            events.followers.append(self._follow_event)

    def send(self, request: Request) -> Reply:
        """Serve a request from the cache or the server. Identical requests wait for the first, and share its lease.

        Raises:
            CommandError: the server does not respond.
        """
        key = key_of(request)
        done = threading.Event()
        first_done = self._in_flight.setdefault(key, done)  # atomic, so exactly one thread is the first
        is_first = first_done is done
        try:
            if not is_first:
                first_done.wait()
            return self._cached(key) or self._forward(key, request)
        finally:
            if is_first:
                del self._in_flight[key]
                done.set()

    def clear(self, kind: str, value: str, namespace: str = "") -> None:
        """Evict entries for the endpoint cache-clear. `kind` is its field `type`, and says what `value` names.

        Raises:
            AgentError: the type is unknown, or its value is missing.
        """
        names_accessor = kind == "token_accessor" and value != ""
        if names_accessor and self._auth and value == self._auth.accessor:
            # The entries that were obtained with the agent's own token have that token, but not its accessor.
            kind = "token"
            value = self._auth.token
        tests: dict[str, Callable[[Entry], bool]] = {
            "all": lambda _: True,
            "lease": lambda entry: entry.lease.lease_id == value,
            "token": lambda entry: value in (entry.lease.token, entry.parent, entry.requester),
            "token_accessor": lambda entry: entry.accessor == value,
            "request_path": lambda entry: (
                entry.path.startswith("/" + value.lstrip("/"))
                and _namespace(entry.lease.namespace) == _namespace(namespace)
            ),
        }
        if kind not in tests:
            raise AgentError(f"invalid type: expected one of {', '.join(tests)}")
        if kind != "all" and not value:
            raise AgentError("value is missing")
        self._evict(tests[kind])

    def entries(self) -> list[Entry]:
        with self._lock:
            return list(self._entries.values())

    def resume(self, entries: Iterable[Entry]) -> None:
        """Continue with the entries of an earlier agent; before the start."""
        self._entries = {entry.key: entry for entry in entries}
        self._evict(lambda entry: entry.lease.ends_at <= time.time() or not self._manages(entry.parent))

    @override
    def step(self) -> float:
        for entry in self.entries():
            if time.time() >= entry.lease.due_at and entry.key in self._entries:
                self._renew(entry)
        if self._events:
            # Subscribe to the events of the cached leases. A lease's id is the path of its request and a random part.
            paths = {entry.lease.lease_id.rpartition("/")[0] for entry in self.entries()}
            self._events.watch(Subject((path,), is_nested=True) for path in paths if path)
        return min((entry.lease.due_at for entry in self.entries()), default=NEVER)

    def _renew(self, entry: Entry) -> None:
        old = entry.lease
        # The result is None if the renewal has failed for good, or is no longer possible.
        lease = renewed(entry.lease, self._upstream)
        with self._lock:
            if self._entries.get(entry.key) is not entry:  # It was evicted or replaced during the call.
                return
            is_ending_token = entry.is_token and not old.is_renewable and old.ends_at > time.time()
            if lease:
                self._entries[entry.key] = structs.replace(entry, lease=lease)
            elif not is_ending_token:  # It is a secret, or its renewal has failed, or it has expired.
                self._evict(lambda each: each is entry)
            else:
                # The token is near its maximum TTL, so a repeated login must get a new one. But some clients use the old
                # token until it is rejected. Evicting it would evict its leases, and each request of such a client would
                # then create another lease. So the entry stays under an unreachable key until the token expires.
                key = b"ending " + self._entries.pop(entry.key).key
                self._entries[key] = structs.replace(entry, key=key, lease=replace(old, due_at=old.ends_at))

    def _cached(self, key: bytes) -> Reply | None:
        entry = self._entries.get(key)
        now = time.time()
        if entry is None or entry.lease.ends_at <= now or not self._manages(entry.parent):
            return None
        return hit(self._metrics, entry.body, entry.stored_at)

    def _forward(self, key: bytes, request: Request) -> Reply:
        now = time.time()
        path = unquote(request.target.partition("?")[0])
        reply = miss(self._metrics, self._upstream, request)
        if reply.status < 300 and request.method in ("PUT", "POST"):
            self._follow_revocation(path, request)
        if reply.status == 200 and not _NEVER_CACHED.search(path):
            self._store(key, path, request, reply.body, now)
        return reply

    def _store(self, key: bytes, path: str, request: Request, body: bytes, now: float) -> None:
        response = json_object(body)
        token = request.headers.get("x-vault-token", "")
        lease = lease_of(response, token, now, request.headers.get("x-vault-namespace", ""))
        if lease is None or not lease.is_renewable:
            return
        auth = response.get("auth") or {}
        parent = "" if auth.get("orphan") else token
        with self._lock:
            # `lease.token` is the new token, or for a secret the request's token. It is empty if that request had none.
            if lease.token and self._manages(parent) and self._check_room(body):
                self._entries[key] = Entry(
                    key=key,
                    path=path,
                    parent=parent,
                    requester=token,
                    accessor=auth.get("accessor", ""),
                    lease=lease,
                    body=body,
                    stored_at=now,
                )
                self.wake()

    def _check_room(self, body: bytes) -> bool:
        """Tell whether a response fits, and warn if not. The warning is repeated only after the cache was half empty."""
        size = len(body) + sum(len(entry.body) for entry in self._entries.values())
        if len(self._entries) < ENTRIES_MAX and size <= BYTES_MAX:
            is_half_empty = 2 * len(self._entries) < ENTRIES_MAX and 2 * size < BYTES_MAX
            if is_half_empty:
                self._has_warned = False
            return True
        self._metrics.count("cache.full")
        if not self._has_warned:
            self._has_warned = True
            limits = {"entries_max": ENTRIES_MAX, "bytes_max": BYTES_MAX}
            log.warning("the cache is full; further tokens and leases are neither cached nor renewed", extra=limits)
        return False

    def _manages(self, token: str) -> bool:
        """Tell whether the agent renews a parent token: its own, or a cached one. An orphan's parent ("") passes, too."""
        if not token or (self._auth and token == self._auth.token):
            return True
        return any(entry.is_token and entry.lease.token == token for entry in self.entries())

    def _follow_event(self, change: Change) -> None:
        if change.type in ("lease/revoked", "lease/expired"):
            digest = change.metadata.get("lease_id_sha256")
            self._evict(lambda entry: hashlib.sha256(entry.lease.lease_id.encode()).hexdigest() == digest)

    def _follow_revocation(self, path: str, request: Request) -> None:
        """Evict what a successful request has revoked. `kind` and `value` name it as for `clear`."""
        found = _REVOCATION.search(path)
        if found is None:
            return
        area, variant, rest = found.groups("")
        fields = json_object(request.body)
        if variant in ("-prefix", "-force"):
            self._evict_prefix(rest)
            return
        if area != "auth/token":
            kind = "lease"
            value = rest or fields.get("lease_id")
        elif variant == "-accessor":
            kind = "token_accessor"
            value = fields.get("accessor")
        else:
            kind = "token"
            value = request.headers.get("x-vault-token") if variant == "-self" else fields.get("token")
        if variant == "-orphan":  # The token's children survive, so they must be detached before it is evicted.
            self._orphan_children(str(value))
        if value:
            self.clear(kind, str(value))

    def _evict_prefix(self, prefix: str) -> None:
        """Evict the leases and tokens at or below a path. Only whole segments match."""
        directory = prefix.rstrip("/") + "/"

        def is_below(entry: Entry) -> bool:
            # A token has no lease id, so the path of the request that created the token counts.
            path = entry.path.removeprefix("/v1/") if entry.is_token else entry.lease.lease_id
            return f"{path}/".startswith(directory)

        self._evict(is_below)

    def _orphan_children(self, token: str) -> None:
        """Keep renewing the child tokens of a token, under keys that no request has."""
        with self._lock:
            for entry in self.entries():
                if entry.is_token and entry.parent == token:
                    key = b"orphan " + self._entries.pop(entry.key).key
                    self._entries[key] = structs.replace(entry, key=key, parent="", requester="")

    def _evict(self, test: Callable[[Entry], bool]) -> None:
        """Remove the entries that pass a test, and everything obtained with their tokens."""
        with self._lock:
            evicted = [entry for entry in self.entries() if test(entry)]
            while evicted:
                for entry in evicted:
                    del self._entries[entry.key]
                tokens = {entry.lease.token for entry in evicted if entry.is_token}
                evicted = [entry for entry in self.entries() if entry.requester in tokens]


def key_of(request: Request) -> bytes:
    """Return a hash that only identical requests with the same token share."""
    headers = sorted(each for each in request.headers.items() if each[0] not in _NOT_IN_KEY)
    return hashlib.sha256(repr([request.method, request.target, headers]).encode() + request.body).digest()


def hit(metrics: Metrics, body: bytes, stored_at: float) -> Reply:
    """Return a response from a cache."""
    metrics.count("cache.hit")
    headers = {"Content-Type": "application/json", "Cache-Control": "no-store", "X-Cache": "HIT"}
    return Reply(200, (*headers.items(), ("Age", str(int(time.time() - stored_at)))), body)


def miss(metrics: Metrics, upstream: Upstream, request: Request) -> Reply:
    """Return the server's response to a request that no cache has."""
    metrics.count("cache.miss")
    reply = upstream.send(request)
    return reply._replace(headers=(*reply.headers, ("X-Cache", "MISS")))


def _namespace(name: str | None) -> str:
    return (name or "").strip("/") or "root"
