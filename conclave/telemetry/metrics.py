"""The metrics of a node, in one typed table. `telemetry/prometheus.py` formats them for Prometheus and as JSON.

Counters only grow, gauges are set or read on demand, summaries have a count, a sum, and the latest samples for quantiles. An
increment takes well under a microsecond, without allocations. The names are Vault's, with dots: "core.handle_request" becomes
`vault_core_handle_request` in Prometheus.

The kinds of metrics come first, and then `Metrics`, the table. A metric with `follow` is read on demand: the part of the node
that knows the number passes a function for it. Each worker has its own table. It sends the durations of its requests to the
main process (`take_requests`), which adds them to the node's table (`add_requests`).
"""

import re
from array import array
from bisect import bisect_left
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from operator import attrgetter
from typing import Final, NamedTuple, Protocol, override

from conclave.storage.timings import Timing

SAMPLES: Final = 512
"""Number of samples in a summary; a power of two."""
QUANTILES: Final = (0.5, 0.9, 0.99)
ROUTE_SAMPLES: Final = 64
"""Number of samples in the summary of a route; fewer than `SAMPLES`, because there may be many routes."""
SERIES_MAX: Final = 400
"""Limit of label combinations, and of routes. The event loop is blocked while a page with all of them is written, for about
20 ms."""
OTHER: Final = "other"
"""The label value, or the name of the route, that counts everything beyond `SERIES_MAX`."""


class Counter:
    """A number that only grows during the life of the process."""

    __slots__ = ("__weakref__", "help", "name", "value")

    def __init__(self, name: str, help_text: str) -> None:
        self.name = name
        self.help = help_text
        self.value = 0

    def add(self, amount: int = 1) -> None:
        """Add one or more events."""
        self.value += amount


class WatchedCounter(Counter):
    """A counter of rare events, which calls its `watcher` when it grows."""

    watcher: Callable[[], None] | None = None

    @override
    def add(self, amount: int = 1) -> None:
        self.value += amount
        if amount and self.watcher is not None:
            self.watcher()


class LabelledCounter:
    """A counter for each combination of label values that has occurred.

    Args:
        name, help_text: for display.
        labels: their names, in the order in which `add` takes the values.
    """

    __slots__ = ("__weakref__", "help", "labels", "name", "values")

    def __init__(self, name: str, help_text: str, *labels: str) -> None:
        self.name = name
        self.help = help_text
        self.labels = labels
        self.values: dict[tuple[str, ...], int] = {}

    def add(self, *values: str, amount: int = 1) -> None:
        """Add one or more events."""
        if values not in self.values and len(self.values) >= SERIES_MAX:
            values = (OTHER,) * len(values)
        self.values[values] = self.values.get(values, 0) + amount


class Gauge:
    """A current number: set, changed, or read on demand.

    Args:
        name, help_text: for display.
    """

    __slots__ = ("__weakref__", "_read", "_value", "help", "name")

    def __init__(self, name: str, help_text: str) -> None:
        self.name = name
        self.help = help_text
        self._value = 0.0
        self._read: Callable[[], float] | None = None

    def add(self, amount: float) -> None:
        """Change it by an amount."""
        self._value += amount

    def set(self, value: float) -> None:
        self._value = value

    def follow(self, read: Callable[[], float]) -> None:
        """Read it with a function from now on."""
        self._read = read

    @property
    def value(self) -> float:
        """The current number."""
        return self._value if self._read is None else self._read()


class LabelledGauge:
    """A current number for each of several objects, read on demand.

    Args:
        name, help_text: for display.
        label: the label that distinguishes the objects.
    """

    __slots__ = ("__weakref__", "_read", "help", "label", "name")

    def __init__(self, name: str, help_text: str, label: str) -> None:
        self.name = name
        self.help = help_text
        self.label = label
        self._read: Callable[[], Mapping[str, float]] = dict

    def follow(self, read: Callable[[], Mapping[str, float]]) -> None:
        """Read the numbers with a function from now on: label value → number."""
        self._read = read

    @property
    def values(self) -> Mapping[str, float]:
        """The current numbers."""
        return self._read()


class Samples(NamedTuple):
    """The content of a worker's summary, for the main process. `observed` and `total` also count samples beyond `latest`."""

    name: str
    help: str
    observed: int
    total: float
    latest: list[float]


class Summary:
    """Durations: their number, their sum, and quantiles of the latest.

    Args:
        name, help_text: for display.
        unit: of the samples.
        samples: number of latest samples to keep; a power of two.
    """

    __slots__ = ("__weakref__", "_latest", "_mask", "count", "help", "name", "total", "unit")

    def __init__(self, name: str, help_text: str, unit: str = "milliseconds", samples: int = SAMPLES) -> None:
        self.name = name
        self.help = help_text
        self.unit = unit
        self.count = 0
        self.total = 0.0
        # A ring buffer: sample n is at the index `n & _mask`.
        self._latest = array("d", bytes(8 * samples))
        self._mask = samples - 1

    def observe(self, duration: float) -> None:
        """Add one sample."""
        self._latest[self.count & self._mask] = duration
        self.count += 1
        self.total += duration

    def observe_many(self, duration: float, count: int) -> None:
        """Add equal samples."""
        for number in range(self.count, self.count + count):
            self._latest[number & self._mask] = duration
        self.count += count
        self.total += duration * count

    def take(self) -> Samples:
        """Return the samples, and start again without any."""
        samples = Samples(self.name, self.help, self.count, self.total, self._latest[: self.count].tolist())
        self.count = 0
        self.total = 0.0
        return samples

    def add(self, samples: Samples) -> None:
        """Add the samples of another process."""
        self.count += samples.observed
        self.total += samples.total
        first_number = self.count - len(samples.latest)  # They become the newest samples.
        for number, duration in enumerate(samples.latest, first_number):
            self._latest[number & self._mask] = duration

    def latest(self) -> list[float]:
        """Return the latest samples, sorted."""
        return sorted(self._latest[: min(self.count, self._mask + 1)])

    def quantiles(self) -> Iterator[tuple[float, float]]:
        """Yield each of `QUANTILES` with its value among the latest samples; nothing if there are none."""
        latest = self.latest()
        if latest:
            for quantile in QUANTILES:
                yield quantile, latest[min(len(latest) - 1, int(quantile * len(latest)))]


class FollowedSummary(Summary):
    """A summary of durations that are measured by another package, read on demand."""

    __slots__ = ("_read",)

    def __init__(self, name: str, help_text: str) -> None:
        super().__init__(name, help_text)
        self._read: Callable[[], Timing] = Timing

    def follow(self, read: Callable[[], Timing]) -> None:
        """Read it with a function from now on."""
        self._read = read

    def refresh(self) -> None:
        """Update `count` and `total`, which are stale until then. Iterating over `Metrics` calls this."""
        timing = self._read()
        self.count = timing.count
        self.total = timing.total_seconds * 1e3

    def latest(self) -> list[float]:
        """Return the latest samples, sorted."""
        return sorted(seconds * 1e3 for seconds in self._read().latest_seconds)


class Times(Protocol):
    """Receives durations."""

    __slots__ = ()

    def observe(self, duration: float) -> None:
        """Add one sample."""


class LoginTimes(Times):
    """Receives the durations of one login route: they count for the route, and for all logins."""

    __slots__ = ("_all", "_route")

    def __init__(self, route: Summary, all_logins: Summary) -> None:
        self._route = route
        self._all = all_logins

    @override
    def observe(self, duration: float) -> None:
        self._route.observe(duration)
        self._all.observe(duration)


class Routes:
    """A summary for each combination of operation and mount that has occurred: "route.read.secret-".

    Args:
        logins: the summary of all logins, for which the durations of login routes count, too.

    Attributes:
        prune: drops the series of deleted mounts and namespaces; awaited before the metrics are shown.
    """

    def __init__(self, logins: Summary) -> None:
        self.name = "route"
        self.prune: Callable[[], Awaitable[None]] | None = None
        self._logins = logins
        self._found: dict[str, Summary] = {}

    def to(self, operation: str, mount_path: str, *, is_login: bool = False) -> Times:
        """Return the receiver of the durations for one operation ("read") on a mount ("auth/userpass/")."""
        name = f"route.{operation}.{mount_label(mount_path)}"
        route = self.named(name, f"Duration of {operation} requests below {mount_path}.")
        return LoginTimes(route, self._logins) if is_login else route

    def named(self, name: str, help_text: str) -> Summary:
        """Return the summary with this name; create it if it is missing."""
        if name not in self._found and self.is_full:
            name = f"route.{OTHER}"
        if name not in self._found:
            self._found[name] = Summary(name, help_text, samples=ROUTE_SAMPLES)
        return self._found[name]

    @property
    def is_full(self) -> bool:
        """Whether further routes count as `OTHER`."""
        return len(self._found) >= SERIES_MAX

    def mount_labels(self, count_min: int = 0) -> set[str]:
        """Return the `mount_label` of each route with at least this many samples."""
        return {_mount_label_in(name) for name, each in self._found.items() if each.count >= count_min} - {OTHER}

    def drop(self, mount_labels: set[str]) -> None:
        """Remove the routes of some mounts. Their receivers must no longer be used."""
        self._found = {name: each for name, each in self._found.items() if _mount_label_in(name) not in mount_labels}

    def __iter__(self) -> Iterator[Summary]:
        """Yield the summaries of all routes in use."""
        return (summary for summary in self._found.values() if summary.count)


type Metric = Counter | LabelledCounter | Gauge | LabelledGauge | Summary


class Metrics:
    """The table of one node. Each attribute is a metric; a new one is a line here."""

    def __init__(self) -> None:
        self.handle_request = Summary("core.handle_request", "Time from a request's last byte to its response.")
        self.handle_login_request = Summary("core.handle_login_request", "Duration of a login.")
        self.routes = Routes(self.handle_login_request)
        self.requests_shed = WatchedCounter(
            "core.requests_shed", "Requests rejected because of overload or too many connections."
        )
        self.in_flight = Gauge("core.in_flight_requests", "Requests in progress.")
        self.slow_steps = LabelledCounter(
            "core.slow_steps",
            "Steps of a request or a background job that blocked the event loop of a process for more than 100 ms.",
            "mount_point",
            "pattern",
            "operation",
            "background_job",  # Prometheus has a label `job` of its own.
        )
        self.active = Gauge("core.active", "1 on the active node.")
        self.unsealed = Gauge("core.unsealed", "1 while this node is unsealed.")
        self.last_scrub = Gauge(
            "state.last_scrub_time",
            "When this node last finished checking all its records, in seconds since 1970; 0: never.",
        )
        self.last_comparison = Gauge(
            "state.last_comparison_time",
            "When this node last finished comparing its state with other members, in seconds since 1970; 0: never.",
        )
        self.lease_expiration = Counter("expire.lease_expiration", "Leases that have expired.")
        self.num_leases = Gauge(
            "expire.num_leases", "Number of leases, including those of tokens; counted by the leader."
        )
        self.num_irrevocable_leases = Gauge(
            "expire.num_irrevocable_leases", "Leases whose revocation fails repeatedly."
        )
        self.token_creation = LabelledCounter(
            "token.creation",
            "Tokens that were created.",
            "auth_method",
            "creation_ttl",
            "mount_point",
            "namespace",
            "token_type",
        )
        self.tokens_issued = Counter(
            "token.issued", "All created tokens. Unlike vault_token_creation, it starts at 0, so rate() misses none."
        )
        self.prepared_writes = LabelledCounter(
            "core.prepared_writes",
            "Writes that a process executed in advance, for the leader to validate and commit. The leader executes "
            "refused ones again.",
            "origin",
            "verdict",
        )
        self.provider_healthy = LabelledGauge(
            "auth.provider.healthy",
            "0 if the last call of an auth method to its provider, such as LDAP, failed or was slow; only on the leader.",
            "mount_point",
        )
        self.provider_failures = LabelledGauge(
            "auth.provider.consecutive_failures",
            "Failed calls to a login provider since its last response.",
            "mount_point",
        )
        self.provider_last_call = LabelledGauge(
            "auth.provider.last_call_ms", "Duration of the last call to a login provider.", "mount_point"
        )
        self.findings = LabelledGauge(
            "reports.findings",
            "Findings of `conclave report` in all namespaces; counted by the leader, if metrics_interval is set.",
            "kind",
        )
        self.rotation_failures = Counter("rotation.failures", "Failed attempts to rotate a secret in the background.")
        self.dropped_reads = Counter(
            "reports.dropped_reads", "Reads that reports miss, because there was no memory to record their time."
        )
        self.audit_request = Summary("audit.log_request", "Time for recording a request on all devices.")
        self.audit_response = Summary("audit.log_response", "Time for recording a response on all devices.")
        self.audit_request_failure = Counter("audit.log_request_failure", "Requests that a device failed to record.")
        self.audit_response_failure = Counter("audit.log_response_failure", "Responses that a device failed to record.")
        self.event_subscribers = Gauge("events.subscribers", "Subscriptions to events on this node.")
        self.events_sent = Counter("events.sent", "Events sent, counted once for each subscriber.")
        self.event_streams_ended = LabelledCounter("events.ended", "Subscriptions that this node has ended.", "reason")
        self.audit_checkpoint = Counter(
            "audit.checkpoint", "Times that an audit chain's latest position was stored in the cluster."
        )
        self.audit_checkpoint_failure = Counter(
            "audit.checkpoint_failure", "Failed attempts to store an audit chain's position; retried every second."
        )
        self.external_key_calls = LabelledCounter(
            "external_key.calls", "Calls to the HSMs or servers that hold external keys.", "result"
        )
        # These series start at 0, because Prometheus' rate() misses the first value of a series.
        self.external_key_calls.values = {("failure",): 0, ("rejected",): 0, ("success",): 0}
        self.external_key_duration = Summary(
            "external_key.duration", "Duration of a call to an external key's HSM or server, including queueing."
        )
        self.webhook_deliveries = LabelledCounter("webhook.deliveries", "Attempts to deliver a message.", "result")
        self.webhook_deliveries.values = {("failure",): 0, ("success",): 0}  # as for `external_key_calls`
        self.webhook_duration = Summary("webhook.duration", "Duration of an attempt to deliver a message.")
        self.webhook_gaps = Counter("webhook.gaps", "Times that a webhook has missed events.")
        self.webhook_lag = LabelledGauge(
            "webhook.lag_seconds", "Age of the oldest undelivered event; 0 while paused; only on the leader.", "webhook"
        )
        self.webhook_failures = LabelledGauge(
            "webhook.consecutive_failures", "Failed attempts since the last delivery; only on the leader.", "webhook"
        )
        self.raft_last_contact = Summary(
            "raft.leader.lastContact", "Time since the leader's last contact with each member; measured every second."
        )
        self.barrier_get = FollowedSummary("barrier.get", "Reads of encrypted records; one in 64 is timed.")
        self.barrier_put = FollowedSummary("barrier.put", "Writes of encrypted records; one in 64 is timed.")
        self.barrier_delete = FollowedSummary("barrier.delete", "Deletions of encrypted records; one in 64 is timed.")
        self.barrier_list = FollowedSummary("barrier.list", "Listings of encrypted records; one in 64 is timed.")
        self.raft_leader = WatchedCounter("raft.state.leader", "Times that this node has become the leader.")
        self.raft_follower = Counter("raft.state.follower", "Times that this node has begun to follow a leader.")
        self.follower_silence = LabelledGauge(
            "raft_storage.follower.last_heartbeat_ms",
            "Time since the leader's last contact with each other member.",
            "peer_id",
        )
        self.follower_delta = LabelledGauge(
            "raft_storage.follower.applied_index_delta",
            "Number of log entries that each other member lags behind the leader.",
            "peer_id",
        )
        self.raft_peers = Gauge("raft.peers", "Members of the cluster, this node included.")
        self.raft_apply = Counter("raft.apply", "Log entries that this node has proposed.")
        self.raft_commit_time = Summary("raft.commitTime", "Time from a proposal to its commit on the leader.")
        self.raft_applied_index = Gauge("raft_storage.stats.applied_index", "Index of the last entry applied.")
        self.raft_commit_index = Gauge("raft_storage.stats.commit_index", "Index of the last entry committed.")
        self.raft_term = Gauge("raft_storage.stats.term", "The current Raft term.")
        self.state_repairs = Counter("state.repairs", "Times that this node has replaced a corrupt state.")
        self.store_available = Gauge("store.available", "0 while this node cannot use its external store; otherwise 1.")
        self.store_read = Summary("store.read", "Time of a successful read of the external store.")
        self.store_write = Summary("store.write", "Time of a transaction in the external store, until it is durable.")
        self.store_failures = Counter("store.failures", "Calls to the external store that failed or took too long.")
        self.autopilot_healthy = Gauge("autopilot.healthy", "1 while every member is healthy; only on the leader.")
        self.node_healthy = LabelledGauge("autopilot.node.healthy", "1 for each healthy member.", "node_id")
        self.alloc_bytes = Gauge("runtime.alloc_bytes", "Memory in use by this process.")
        self.sys_bytes = Gauge("runtime.sys_bytes", "Memory reserved for this process, in use or not.")
        self.num_tasks = Gauge("runtime.num_goroutines", "Tasks of the event loop, and threads.")
        self.workers = Gauge("runtime.workers", "Processes that take connections of clients.")
        self.workers.set(1)
        self.worker_restarts = WatchedCounter(
            "runtime.worker_restarts", "Worker processes that have exited and were replaced."
        )
        self.cache_used_bytes = Gauge("cache.used_bytes", "Estimated memory of the caches of all processes.")
        self.cache_limit_bytes = Gauge("cache.limit_bytes", "Memory that the caches of all processes may use.")
        self.cache_evictions = Counter("cache.evictions", "Cache entries that were dropped for lack of memory.")
        self.gc_runs = Gauge("runtime.total_gc_runs", "Garbage collections since the start of the process.")
        self.gc_total_pause_ns = Gauge("runtime.total_gc_pause_ns", "Total duration of all garbage collections.")
        self.gc_pause_ns = Summary(
            "runtime.gc_pause_ns", "Duration of a garbage collection; it stops all requests.", "nanoseconds"
        )
        self.failure_tolerance = Gauge("autopilot.failure_tolerance", "Healthy, unsealed voters beyond a quorum.")
        self.healthy = Gauge(
            "core.healthy", "0 while this node has a failing health check that is more than a warning."
        )
        self.conditions = LabelledGauge(
            "core.condition", "1 while the health check in the label fails on this node.", "condition"
        )
        self.clock_offset = Gauge("core.clock_offset_seconds", "This node's wall clock minus that of most members.")
        self.certificate_expiry = LabelledGauge(
            "core.certificate_expiry_time_seconds", "Unix time of the first expiry in a loaded TLS file.", "file"
        )
        self.disk_free = LabelledGauge("core.disk_free_bytes", "Free space for data, audit logs and snapshots.", "path")
        self.sealed_members = Gauge("autopilot.sealed", "Running members that are sealed.")
        self.snapshot_age = Gauge(
            "autosnapshots.age_seconds", "Age of this node's newest scheduled snapshot; 0 without one."
        )
        self.snapshot_interval = Gauge(
            "autosnapshots.interval_seconds", "Interval of this node's snapshot schedule; 0 without one."
        )
        self.archive_failing = LabelledGauge(
            "autosnapshots.archive.failing",
            "1 while an archive (a continuous backup) fails; on the active node.",
            "name",
        )
        self.archive_paused = LabelledGauge("autosnapshots.archive.paused", "1 while an archive is paused.", "name")
        self.archive_lag = LabelledGauge(
            "autosnapshots.archive.lag_seconds",
            "Age of an archive's latest restorable time; up to 60 without writes.",
            "name",
        )
        self.archive_oldest = LabelledGauge(
            "autosnapshots.archive.oldest_time_seconds", "The earliest Unix time that an archive can restore.", "name"
        )
        self.archive_newest = LabelledGauge(
            "autosnapshots.archive.newest_time_seconds", "The latest Unix time that an archive can restore.", "name"
        )
        self.archive_verified = LabelledGauge(
            "autosnapshots.archive.verified_time_seconds", "When an archive's base snapshot was last verified.", "name"
        )
        self.archive_gaps = LabelledGauge(
            "autosnapshots.archive.gaps", "Periods that an archive cannot restore.", "name"
        )
        self.replication_lag = LabelledGauge(
            "replication.dr.lag_seconds", "Age of a secondary's state; up to 60 when its primary is idle.", "name"
        )
        self.replication_failing = LabelledGauge(
            "replication.dr.failing", "1 while a secondary fails or follows no primary; on its active node.", "name"
        )
        self.replication_applied = LabelledGauge(
            "replication.fsm.last_remote_wal",
            "Number of the last archive segment that a secondary has applied.",
            "name",
        )
        self.replication_mismatches = Counter(
            "replication.dr.mismatches", "Times that a secondary's data differed from its primary's backup."
        )

    def count_token(self, *labels: str) -> None:
        """Count a new token, with the labels of `token_creation`."""
        self.tokens_issued.value += 1
        self.token_creation.add(*labels)

    def take_requests(self) -> list[Samples]:
        """Return the durations of a worker's requests since the last call, and empty their summaries."""
        return [each.take() for each in (self.handle_request, self.handle_login_request, *self.routes) if each.count]

    def add_requests(self, taken: Iterable[Samples]) -> None:
        """Add the result of a worker's `take_requests`."""
        overall = {each.name: each for each in (self.handle_request, self.handle_login_request)}
        for samples in taken:
            summary = overall.get(samples.name) or self.routes.named(samples.name, samples.help)
            summary.add(samples)

    def __iter__(self) -> Iterator[Metric]:
        """Yield every metric, sorted by name."""
        found: list[Metric] = []
        for each in vars(self).values():
            if isinstance(each, FollowedSummary):
                each.refresh()
            if isinstance(each, Routes):
                found.extend(each)
            else:
                found.append(each)
        return iter(sorted(found, key=attrgetter("name")))


_TTL_STEPS: Final = (60, 600, 1200, 3600, 7200, 86_400, 172_800, 604_800, 2_592_000)
_TTL_LABELS: Final = ("1m", "10m", "20m", "1h", "2h", "1d", "2d", "7d", "30d", "+Inf")


def mount_label(mount_path: str) -> str:
    """Return a mount's part of the name of a route."""
    return mount_path.replace("/", "-")


def _mount_label_in(route_name: str) -> str:
    """Return "secret-" for "route.read.secret-", and `OTHER` for "route.other"."""
    return route_name.split(".", 2)[-1]


def ttl_label(ttl_seconds: int) -> str:
    """Return the label of a token's lifetime: the next of Vault's steps; 0 is unlimited."""
    return _TTL_LABELS[bisect_left(_TTL_STEPS, ttl_seconds)] if ttl_seconds > 0 else "+Inf"


def prometheus_name(name: str) -> str:
    """Return a metric's name in Prometheus' form."""
    return "vault_" + re.sub(r"[^a-zA-Z0-9_]", "_", name)
