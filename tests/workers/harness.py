"""A vault in memory with one worker on the same event loop. The test sees the worker's messages, and can hold them."""

import asyncio
import contextlib
import mmap
from functools import partial

import msgspec

from conclave.api.handler import outcome_of
from conclave.api.listener_context import render_metrics
from conclave.core.audit.shared_file import Slots
from conclave.core.levels import Level
from conclave.core.local_node import Event
from conclave.core.request.pipeline import Pipeline
from conclave.sdk.engine import Operation
from conclave.workers.ipc.channel import LENGTH_BYTES, Channel
from conclave.workers.ipc.config_sync import rules_of
from conclave.workers.ipc.ring import MEMORY_BYTES
from conclave.workers.pool.feed import Feed
from conclave.workers.pool.host import Host
from conclave.workers.worker.audit_files import AuditFiles
from conclave.workers.worker.local_state import LocalState
from conclave.workers.worker.mirror import Mirror
from conclave.workers.worker.runtime import WorkerRuntime
from conclave.workers.worker.serving import Serving, WorkerSystem
from tests.clients import Client, client
from tests.support.fakes import request_for, until

PREPARED = ["Commit"]
REDONE = ["Commit", "Relay"]
RELAYED = ["Relay"]


class Wire:
    """One direction of a channel."""

    def __init__(self, receiver):
        self.sent = []
        self.held = None
        self._receiver = receiver

    def is_closing(self):
        return self._receiver.closed.is_set()

    def write(self, frame):
        self.sent += [message[0] for _, message in msgspec.msgpack.decode(frame[LENGTH_BYTES:])]
        if self.held is None:
            self._receiver.data_received(frame)
        else:
            self.held.append(frame)

    def release(self):
        frames, self.held = self.held, None
        self._receiver.data_received(b"".join(frames))


def local_state_of(vault, mirror, boot_ns, newest_rules, slots):
    """Return the state of a worker that has the engines of a vault, and gets each configuration at once."""
    runtime = WorkerRuntime()
    pipeline = Pipeline(vault.pipeline.engines, vault.pipeline.methods, runtime)
    pipeline.install_system(WorkerSystem())

    def use(generation):
        local.use(generation, newest_rules())
        runtime.use(newest_rules())

    local = LocalState(mirror, pipeline, boot_ns, use, AuditFiles(slots))
    return local


class Worker(Client):
    """A client whose requests arrive at a worker. It must be created on the event loop, after a flush.

    Attributes:
        main: a client whose requests arrive at the main process.
    """

    def __init__(self, fake):
        loop = asyncio.get_running_loop()
        super().__init__(fake, loop)
        self.main = Client(fake, loop)
        self._rules = None
        memory = mmap.mmap(-1, MEMORY_BYTES)
        self.feed = Feed(memory, fake.overlay, lambda: (0, 0))
        self.channel, theirs = Channel(), Channel()
        mirror = Mirror(memory, lambda: fake.overlay._state)
        slots = Slots(fake.vault.audit_broker.share())
        self.local = local_state_of(fake.vault, mirror, fake.clock.wall_ns, lambda: self._rules, slots)
        self.wire = Wire(theirs)
        self.channel.connection_made(self.wire)
        theirs.connection_made(Wire(self.channel))
        self.serving = Serving(self.local, self.channel)
        metrics_page = partial(render_metrics, fake.pipeline.metrics)
        Host(fake.vault, self.feed, theirs, metrics_page)
        fake.store.follow_entries(self._applied)
        fake.vault.subscribe(fake.vault.scope(Level.CREATED), Event.RULES_CHANGED, self._brief)
        self._brief()

    def _brief(self):
        rules = rules_of(self.fake.vault)
        if rules != self._rules:
            self._rules = rules
            self.feed.generation += 1
            self.feed.publish()

    def _applied(self, index, data):
        self.feed.applied(index, data)
        self._show_lease()

    def _show_lease(self):
        self.feed.show_read_lease(
            float("inf") if self.fake.replica.has_read_lease() else 0.0, self.fake.overlay.applied_index
        )

    @property
    def sent(self):
        """The names of the worker's messages since its last request began."""
        return self.wire.sent

    def ask(self, *arguments, **named):
        return self.run(self.begin(*arguments, **named))

    def begin(self, operation, path, fields=None, **more):
        """Send a request, and return the task that waits for its outcome."""
        self._show_lease()
        self.wire.sent = []
        request = request_for(operation, path, fields, **({"token": self.fake.root} | more))
        return self._loop.create_task(asyncio.wait_for(outcome_of(self.serving, request), 10))

    def call(self, function):
        """Call a function on the event loop."""

        async def called():
            function()

        self.run(called())

    def hold(self, path, fields=None, operation=Operation.UPDATE, **more):
        """Send a request, and hold its first message."""
        self.wire.held = []
        self._outcome = self.begin(operation, path, fields, **more)
        self.run(until(lambda: self.wire.held))

    def deliver(self):
        """Deliver the held message."""
        self.call(self.wire.release)

    def finish(self):
        """Return the outcome of the request from `hold`."""
        if self.wire.held is not None:
            self.deliver()
        return self.run(self._outcome)

    def audit(self, file):
        """Enable an audit device, and return a function that lists the types of a path's records."""
        self.main.write("sys/audit/file", {"type": "file", "options": {"file_path": str(file)}})
        return partial(recorded, file)

    def approle(self, **role):
        """Create a role at `auth/approle/`, and return the fields of a login."""
        self.main.write("sys/auth/approle", {"type": "approle"})
        self.main.write("auth/approle/role/r", {"role_id": "r", **role})
        return {"role_id": "r", "secret_id": self.main.write("auth/approle/role/r/secret-id").data["secret_id"]}


def recorded(file, path):
    records = map(msgspec.json.decode, file.read_bytes().splitlines())
    return [each["type"] for each in records if each["request"]["path"] == path]


@contextlib.contextmanager
def started_worker(engines=None):
    """Yield the worker of a new vault with kv-v2 at secret/."""

    async def start(fake):
        await fake.store.flush()
        return Worker(fake)

    with client(engines) as main:
        yield main.run(start(main.fake))
