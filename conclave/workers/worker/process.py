"""The process of a worker: it accepts connections from the main process's sockets, and serves them.

`Worker` connects the parts: `Serving` handles the requests, and `LocalState` has this process's view of the state.
`Descriptors` lists the connections to the main process. A worker starts with a first configuration, and accepts connections
once the main process has sent it the listening sockets.

A worker ignores SIGTERM. Service managers send that to all processes, and a node must serve until it has handed
leadership over.
"""

import asyncio
import contextlib
import logging
import mmap
import os
import select
import signal
import socket
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

import msgspec

from conclave import plugins
from conclave.api.listener import Listeners
from conclave.api.load.balance import Balance
from conclave.caching import BUDGET
from conclave.cluster.timing import boot_ns
from conclave.core.audit.shared_file import Slots
from conclave.core.request.pipeline import Pipeline
from conclave.core.routing.engines import ON_DEMAND, Engines
from conclave.engines import REGISTRY as ENGINES
from conclave.methods import REGISTRY as METHODS
from conclave.storage.state.store import LmdbState
from conclave.storage.timings import Timings
from conclave.telemetry.memory import release_memory
from conclave.telemetry.stack_dumps import log_stacks
from conclave.workers.ipc import config_sync, messages
from conclave.workers.ipc.channel import Channel, Replied
from conclave.workers.ipc.reports import LogSender, take_report
from conclave.workers.worker.audit_files import AuditFiles
from conclave.workers.worker.local_state import LocalState
from conclave.workers.worker.mirror import Mirror
from conclave.workers.worker.runtime import WorkerRuntime
from conclave.workers.worker.serving import Serving, WorkerSystem
lazy from conclave.core.node.tracing import Tracing

log = logging.getLogger(__name__)

DESCRIPTORS_MAX: Final = 253
"""Linux passes no more in one message."""


class Descriptors(NamedTuple):
    """A worker's ends of three socket pairs, and the shared memory. None of them has a name in the file system.

    Attributes:
        channel: carries requests and replies between the worker and the main process, such as relayed requests.
        config_sync: brings each new *configuration*: the keys and settings, numbered by a generation.
        control: brings the listening sockets. The main process shuts it down to stop the worker.
        memory: has the newest log entries and the read lease (`mirror.py`).
        audit_slots: has the locks of the shared audit files (`audit_files.py`).
    """

    channel: int
    config_sync: int
    control: int
    memory: int
    audit_slots: int


def preload() -> None:
    """Import the usual engines. Before a fork, they take 5 MB once, instead of that much in each process."""
    # `ON_DEMAND` is the identity engine. Finding an engine imports it.
    for name in (ON_DEMAND, "kv", "kv-v2", "pki", "transit", "approle"):
        Engines(ENGINES if name in ENGINES else METHODS).find(name)


async def run(descriptors: Descriptors) -> None:
    """Be a worker."""
    with contextlib.ExitStack() as sockets:
        try:
            worker = Worker(descriptors, sockets)
        except ConnectionError:  # The node has stopped before it sent the first configuration.
            return
        sockets.pop_all()  # a running worker closes them itself
    await worker.run()


class Worker:
    def __init__(self, descriptors: Descriptors, sockets: contextlib.ExitStack) -> None:
        self._socket = sockets.enter_context(socket.socket(fileno=descriptors.channel))
        self._config_sync = sockets.enter_context(socket.socket(fileno=descriptors.config_sync))
        self._control = sockets.enter_context(socket.socket(fileno=descriptors.control))
        self._control.setblocking(False)
        generation, first = config_sync.receive(self._config_sync)
        directory = first.state_directory
        # As a guest, this process only reads the main process's LMDB.
        mirror = Mirror(
            mmap.mmap(descriptors.memory, 0, prot=mmap.PROT_READ), lambda: LmdbState(directory, is_guest=True)
        )
        self._channel = Channel()
        runtime = self._runtime = WorkerRuntime()
        # Workers are forked from a *fork server* (`pool/fork_server.py`). One that was started again has no plugins.
        plugins.add(first.plugins)
        pipeline = Pipeline(ENGINES, METHODS, runtime)
        pipeline.install_system(WorkerSystem())
        self._local = LocalState(
            mirror, pipeline, boot_ns, self._await_config, AuditFiles(Slots(descriptors.audit_slots))
        )
        BUDGET.on_evicted = pipeline.metrics.cache_evictions.add
        self._traces = first.traces
        serving = self._serving = Serving(self._local, self._channel, prepares_writes=first.prepares_writes)
        # The main process asks for a report with `Poll`, and for more of a relayed upload with `Pull`.
        self._channel.handlers = {
            messages.Poll: self._report,
            messages.Pull: lambda message, reply: serving.uploads.pull(message.stream, reply),
        }
        settings = [each.settings for each in first.listeners]
        self._listeners = Listeners(serving, settings, pipeline.metrics, self._local.http_rules)
        self._use(generation, first)

    async def run(self) -> None:
        """Serve until the main process stops this worker, or ends; then finish the open requests."""
        loop = asyncio.get_running_loop()
        stopping = asyncio.Event()
        loop.set_task_factory(self._serving.slow_log.new_task)
        signal.signal(signal.SIGUSR2, lambda _number, frame: log_stacks(frame))
        transport, _ = await loop.connect_accepted_socket(lambda: self._channel, self._socket)
        logging.getLogger().handlers = [LogSender(self._channel)]
        stop_traces = self._start_traces()
        loop.add_reader(self._config_sync.fileno(), self._config_arrived)
        loop.add_reader(self._control.fileno(), self._control_arrived, stopping)
        # The worker stops when the first of these tasks ends.
        tasks = [
            loop.create_task(each) for each in (self._local.keep_up(), stopping.wait(), self._channel.closed.wait())
        ]
        tasks.append(loop.create_task(release_memory(self._forget_unused)))
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        loop.remove_reader(self._control.fileno())
        self._control.close()
        await self._listeners.stop()
        if stop_traces is not None:
            await stop_traces()
        if used := self._runtime.take_uses():  # the last notes of used secrets and roles; see `runtime.py`
            await self._channel.call(used)
        loop.remove_reader(self._config_sync.fileno())
        self._config_sync.close()
        transport.close()
        for task in tasks:
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await task

    def _start_traces(self) -> Callable[[], Awaitable[None]] | None:
        if self._traces is None:
            return None

        try:
            tracing = self._local.pipeline.observer = Tracing(*self._traces)
        except ValueError as error:  # A file has changed since the start of the node.
            log.warning("cannot export traces", extra={"reason": str(error)})
            return None
        return tracing.stop

    def _control_arrived(self, stopping: asyncio.Event) -> None:
        """Accept on the sockets that the main process has sent (`Child.share`), or stop if it has shut `control` down."""
        numbers, received, flags, _ = socket.recv_fds(self._control, 1 + DESCRIPTORS_MAX, DESCRIPTORS_MAX)
        if not received or flags & socket.MSG_CTRUNC:  # MSG_CTRUNC: some descriptors were lost.
            stopping.set()
            return
        # The bytes are this worker's number, the count of processes, and the number of each socket's listener. The
        # descriptors are the shared table with which the processes balance their connections, and then the sockets.
        own, process_count, *listeners = numbers
        table, *listening = received
        self._listeners.capacity.balance = Balance(mmap.mmap(table, 0), own, process_count)
        os.close(table)
        sockets = [(number, socket.socket(fileno=each)) for number, each in zip(listeners, listening, strict=True)]
        self._listeners.start_as_worker(sockets, self._local.status, self._metrics_page)

    def _config_arrived(self) -> None:
        """Adopt a configuration without a request, so that an idle worker drops its keys at a seal."""
        readable = select.poll()
        readable.register(self._config_sync, select.POLLIN)
        if readable.poll(0):  # A request in this iteration may have read it already, and another read would block.
            self._await_config(self._local.generation + 1)

    def _await_config(self, generation: int) -> None:
        """Block until the configuration of this generation is in use. `LocalState` calls this, too, when it needs one."""
        try:
            while self._local.generation < generation:
                self._use(*config_sync.receive(self._config_sync))
        except OSError, ValueError:
            os._exit(1)  # no request may be served under outdated rules

    def _use(self, generation: int, given: config_sync.WorkerConfig) -> None:
        self._local.use(generation, given.rules)
        self._runtime.use(given.rules)
        self._listeners.use(given.listeners)
        logging.getLogger().setLevel(given.log_level)
        BUDGET.resize(given.cache_bytes)
        self._serving.spawn(self._load_engines(given.rules))

    async def _load_engines(self, rules: config_sync.VaultRules) -> None:
        """Import the mounted engines without their `libraries`. Their declarations also route the relayed requests."""
        for is_auth, name in sorted(rules.engine_ids):
            await (METHODS if is_auth else ENGINES).load(name)

    def _report(self, _message: messages.Poll, reply: Replied) -> None:
        if used := self._runtime.take_uses():
            self._channel.tell(used)
        local = self._local
        local.audit_files.close_unused()
        timings = Timings() if local.barrier is None else local.barrier.timings
        report = take_report(local.pipeline.metrics, timings, local.http_rules, self._listeners.capacity.shortage)
        reply(messages.Reply(messages.Verdict.DONE, msgspec.msgpack.encode(report)))

    def _forget_unused(self) -> None:
        pipeline = self._local.pipeline
        pipeline.caches.forget_unused()
        self._serving.known_writes = ()  # a cache of the routes whose writes this worker relays without planning them
        routes = pipeline.metrics.routes
        # The metrics have room for a limited number of routes, some of which may belong to deleted mounts. Drop the mounts
        # without unreported samples. Cached plans refer to the metrics of their routes, so they must go, too.
        if routes.is_full:
            with_samples = routes.mount_labels(count_min=1)
            routes.drop(routes.mount_labels() - with_samples)
            pipeline.caches.plans.clear()

    async def _metrics_page(self, *, is_prometheus: bool) -> bytes:
        reply = await self._channel.call(messages.Render(is_prometheus))
        return reply.data if reply.verdict is messages.Verdict.DONE else b""
