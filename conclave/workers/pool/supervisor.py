"""The workers of a node, in the main process: starts, configures, watches and replaces them.

All processes accept from the same sockets (`api/load/balance.py`). So a node works while its workers start, hang or fail.

For each worker, a *keeper* task (`Pool._keep`) starts a process (a `Child`), and replaces it when it ends. Meanwhile a `Host`
responds to the worker's messages, and the keeper *polls* it: it asks for a report with the worker's metrics, which also shows
that the worker is alive. All workers get new entries through the `Feed`, and keys and settings by `ipc/config_sync.py`.
"""

import asyncio
import logging
import math
import mmap
import os
from collections.abc import Iterator
from typing import Final

import msgspec
from msgspec import structs

from conclave import plugins
from conclave.api.listener import DRAIN_SECONDS_MAX, Listeners
from conclave.api.listener_context import render_metrics
from conclave.api.load.balance import MAIN, TABLE_BYTES, Balance
from conclave.caching import BUDGET
from conclave.cluster.timing import boot_ns
from conclave.config.cpu_count import worker_count, workers_prepare_writes
from conclave.config.schema import ServerConfig, Traces
from conclave.core.node.vault import Vault
from conclave.core.state.http_settings import InFlight
from conclave.formats.backoff import backoff_seconds
from conclave.formats.pem import memory_file
from conclave.storage.state.store import LmdbState
from conclave.storage.timings import Timings
from conclave.workers.ipc import config_sync
from conclave.workers.ipc.messages import Poll, Reply, Verdict
from conclave.workers.ipc.reports import Report, add_report
from conclave.workers.pool.child import Child
from conclave.workers.pool.feed import Feed
from conclave.workers.pool.fork_server import ForkServer
from conclave.workers.pool.host import Host

log = logging.getLogger(__name__)

SHARING_WORKERS_MAX: Final = 3
"""Up to this number, the main process is one of the workers. With more, consensus gets a process of its own."""
POLL_SECONDS: Final = 0.5
"""A worker that does not report within this time does not count as ready."""
MISSED_POLLS_MAX: Final = 20
"""A worker that misses this many polls is killed: its clients wait, and its view keeps LMDB from reusing pages."""
RESTART_SECONDS_MIN: Final = 0.05
RESTART_SECONDS_MAX: Final = 5.0
"""The pause doubles while workers fail before their first report."""


class Pool:
    """The workers of a node.

    Args:
        config: has at least two processes that serve clients.
        fork_server: forks them.
        vault, listeners, state: the node's parts, before they start.

    Attributes:
        feed: publishes entries and the read lease to the workers. The owner must connect its `show_read_lease` to consensus.
        traces: the settings of tracing, and the node's id; the owner sets them before `start`.
    """

    def __init__(
        self, config: ServerConfig, fork_server: ForkServer, vault: Vault, listeners: Listeners, state: LmdbState
    ) -> None:
        count = worker_count(config)
        self._is_sharing = count <= SHARING_WORKERS_MAX
        self.child_count = count - 1 if self._is_sharing else count
        self._fork_server = fork_server
        self._vault = vault
        self._listeners = listeners
        self._state = state
        self._children: list[Child] = []
        self._keepers: list[asyncio.Task[None]] = []
        self._config: config_sync.WorkerConfig | None = None
        self.traces: tuple[Traces, str] | None = None
        # Without `workers` in the configuration, the node has chosen their number itself.
        self._is_default = not config.workers
        self._prepares_writes = workers_prepare_writes(config)
        self._is_listening = False
        self._is_stopping = False
        self._table = memory_file("conclave-balance")  # the descriptor of the shared table with each process's load
        os.ftruncate(self._table, TABLE_BYTES)
        # With this number of connections, the main process accepts another only if no worker can.
        if self._is_sharing:
            main_connections_max = math.inf
        elif self._is_default:
            main_connections_max = 1  # A single client is fastest without messages between processes.
        else:
            main_connections_max = 0
        process_count = 1 + self.child_count
        listeners.capacity.balance = Balance(mmap.mmap(self._table, 0), MAIN, process_count, main_connections_max)
        self.feed = Feed(
            mmap.mmap(fork_server.memory, 0),
            vault.store.overlay,
            # The fields `clock_offset_ns`, `ahead_ns` and `origin_ns` of `lease_page.Status`.
            lambda: (vault.store.now_ns() - boot_ns(), vault.store.ahead_ns, vault.store.clock_gate.origin_ns),
        )
        vault.pipeline.metrics.workers.follow(self._ready_count)
        vault.pipeline.metrics.cache_used_bytes.follow(
            lambda: BUDGET.used_bytes + sum(each.cache_bytes for each in self._children)
        )
        listeners.capacity.worker_shortages = lambda: (child.shortage for child in self._children)
        listeners.share(self.sync_config, self.metrics_page)

    def _ready_count(self) -> int:
        """Return the number of ready workers, including the main process if it is one of them."""
        count = sum(child.is_ready for child in self._children)
        return count + 1 if self._is_sharing else count

    async def start(self) -> None:
        """Start the workers, after the listeners are prepared.

        If the configuration sets `workers`, wait briefly for them, so that they get the first connections.
        """
        self.sync_config()
        ready = [asyncio.Event() for _ in range(self.child_count)]
        self._keepers = [
            asyncio.create_task(self._keep(number, event), name="worker") for number, event in enumerate(ready, 1)
        ]
        if not self._is_default:
            await _until_set(ready, 4 * POLL_SECONDS)

    def share_sockets(self) -> None:
        """Let the workers accept connections, after the listeners have started."""
        self._is_listening = True
        for child in self._children:
            child.share(self._listeners, self._table, 1 + self.child_count)

    async def stop(self) -> None:
        """Let the workers finish their requests, and end them."""
        self._is_listening = False
        self._is_stopping = True
        for child in self._children:
            child.stop()
        await _until_set([child.channel.closed for child in self._children], DRAIN_SECONDS_MAX + 1)
        for keeper in self._keepers:
            keeper.cancel()
        await asyncio.gather(*self._keepers, return_exceptions=True)

    def applied(self, index: int, data: bytes) -> None:
        """Pass an applied entry on to the workers.

        The configuration has the leader's address, which changes with an election. A new leader's first entry is empty, and
        precedes every read of its term. So an empty entry is the moment to send the configuration again.
        """
        self.feed.applied(index, data)
        if not data and self._config is not None:
            self.sync_config()

    def sync_config(self) -> None:
        """Send keys and settings to all workers, if they have changed."""
        # Of the rate limits, these rules have only the revision, which shows whether they have changed. `_send_config` adds
        # the limits that the workers lack.
        rules = config_sync.rules_of(self._vault, known_revision=self._vault.rate_limiter.revision)
        level = logging.getLogger().level
        current = config_sync.WorkerConfig(
            rules=rules,
            listeners=self._listeners.states(),
            state_directory=self._state.directory,
            log_level=level,
            cache_bytes=BUDGET.limit_bytes,
            plugins=plugins.added(),
            traces=self.traces,
            prepares_writes=self._prepares_writes,
        )
        if current != self._config:
            known_revision = self._config.rules.rate_limits.revision if self._config else None
            self._config = current
            self.feed.generation += 1
            self._send_config(self._children, known_revision)
            self.feed.publish()  # A worker that sees the new generation waits for this configuration.

    def _send_config(self, children: list[Child], known_revision: int | None = None) -> None:
        """Send the configuration with the rate limits that have changed after `known_revision`; with all for None."""
        assert self._config is not None, "sync_config() comes first"
        rules = structs.replace(self._config.rules, rate_limits=self._vault.rate_limiter.changes_since(known_revision))
        frame = config_sync.encode(self.feed.generation, structs.replace(self._config, rules=rules))
        for child in children:
            if not child.config_sync.is_closing():
                child.config_sync.write(frame)

    async def metrics_page(self, *, is_prometheus: bool) -> bytes:
        """Return the metrics of all processes."""
        await self.gather()
        return await render_metrics(self._vault.pipeline.metrics, is_prometheus=is_prometheus)

    # -- watching --

    async def _keep(self, number: int, ready: asyncio.Event) -> None:
        """Keep one worker running."""
        failures = 1  # sets the pause before a restart; 1 gives the shortest
        while not self._is_stopping:
            child = Child(number)
            try:
                await child.start(self._fork_server, self._vault.audit_broker.share())
                await self._host(child, ready)
            except OSError as error:
                # The reason is enough for an operator; log.exception would add a traceback.
                log.error("cannot start a worker", extra={"reason": str(error) or "timeout"})  # noqa: TRY400
                if isinstance(error, TimeoutError):  # the fork server hangs
                    self._fork_server.close()  # The next start of a worker replaces it.
            finally:
                pid = child.pid
                code = await child.end()
            self._listeners.capacity.balance.remove(number)
            self._state.forget_dead_readers()
            if pid and not self._is_stopping:
                log.warning("a worker has ended and is replaced", extra={"worker": pid, "exit_code": code})
                self._vault.pipeline.metrics.worker_restarts.add()
            failures = 1 if ready.is_set() else failures + 1
            ready.clear()
            await asyncio.sleep(backoff_seconds(failures, RESTART_SECONDS_MIN, RESTART_SECONDS_MAX))

    async def _host(self, child: Child, ready: asyncio.Event) -> None:
        """Serve a worker until it ends or hangs."""
        host = Host(self._vault, self.feed, child.channel, self.metrics_page)
        self._children.append(child)
        try:
            self._send_config([child])
            if self._is_listening:
                child.share(self._listeners, self._table, 1 + self.child_count)
            while await self._is_alive(child):
                child.is_ready = True
                ready.set()
                await _until_set([child.channel.closed], POLL_SECONDS)
                self.sync_config()  # the log level has no callback
        finally:
            self._children.remove(child)
            host.downloads.close()

    async def _is_alive(self, child: Child) -> bool:
        """Poll a worker, and tell whether it reports in time. While its report is late, it is marked as not ready."""
        reported = self._poll(child)
        # Many short waits replace one deadline. If this process is stopped, too, the pause then costs only one of them.
        for _ in range(MISSED_POLLS_MAX):
            await _until_set([reported], POLL_SECONDS)
            if reported.is_set():
                return not child.channel.closed.is_set()
            child.is_ready = False
        log.error("a worker does not respond", extra={"worker": child.pid})
        return False

    def in_flight(self) -> Iterator[InFlight]:
        """Yield the workers' requests in progress, as of their last reports."""
        return (each for child in self._children for each in child.in_flight)

    async def gather(self) -> None:
        """Wait briefly for a new report of each worker."""
        await _until_set([self._poll(child) for child in self._children if child.is_ready], 2 * POLL_SECONDS)

    def _poll(self, child: Child) -> asyncio.Event:
        """Ask a worker for a report. The event is set by the reply, and also if the channel to the worker closes."""
        reported = asyncio.Event()

        def replied(reply: Reply) -> None:
            reported.set()
            if reply.verdict is Verdict.DONE:
                report = msgspec.msgpack.decode(reply.data, type=Report)
                view = self._vault.reading_if_unsealed()
                add_report(report, self._vault.pipeline.metrics, Timings() if view is None else view.barrier.timings)
                child.in_flight = report.in_flight
                child.shortage = report.shortage
                child.cache_bytes = report.cache_bytes

        child.channel.request(Poll(), replied)
        return reported


async def _until_set(events: list[asyncio.Event], seconds_max: float) -> None:
    """Wait for all events, or until the time is over."""
    try:
        async with asyncio.timeout(seconds_max):
            for event in events:
                await event.wait()
    except TimeoutError:
        return
