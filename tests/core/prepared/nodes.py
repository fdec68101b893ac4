"""Nodes in memory for the tests of prepared writes: a leader whose checks a test calls itself, and one with a standby."""

from contextlib import asynccontextmanager

import msgspec
from msgspec import Struct, structs

from conclave.core.audit.devices import DeviceFailed
from conclave.core.node.forwarding import RpcKind, RpcRequest
from conclave.core.prepared.messages import Verdicts
from conclave.core.prepared.preparer import Basis, Preparer
from conclave.sdk.connectors.resources import Copyable, Substitute
from conclave.sdk.engine import Operation, Response
from conclave.sdk.registry import EntryPoint
from tests.support.fakes import data_of, request_for, started_standby, started_vault, until
from tests.support.scripted import Scripted

PATH, VALUE, LOGIN = "secret/data/a", {"data": {"v": 1}}, "auth/approle/login"
PREPARED, FORWARDED = [RpcKind.PREPARED], [RpcKind.EXECUTE]
REDONE = PREPARED + FORWARDED


class Leader:
    """An active node that also prepares writes. Its engine at `s/` and `auth/s/` adds a byte to the named record.

    Attributes:
        outcomes: of the batches from `begin`.
    """

    def __init__(self, fake, engine):
        self.fake, self.engine, self.validation = fake, engine, fake.vault.validation
        self.preparer = Preparer(fake.pipeline, fake.vault.writes.submissions.borrow)
        self.mount = fake.view().router.locate("s/").mount
        self.outcomes = []

    def request(self, name="a", fields=None, **more):
        """Return a write to a path; a name without a slash stands for a record of the engine."""
        path = name if "/" in name else f"s/fields/{name}"
        return request_for(Operation.UPDATE, path, fields, **{"token": self.fake.root} | more)

    def basis(self):
        vault = self.fake.vault
        rules = self.validation.rules_id(), vault.audit_broker.styles or None, vault.membership.cluster_version()
        return Basis(vault.store.overlay, vault.keys.barrier, vault.store.now_ns(), *rules)

    def prepared(self, *arguments, **named):
        return self.preparer.prepare(self.request(*arguments, **named), self.basis())

    def write(self, name="a", fields=None, **changes):
        """Return a prepared write, with these changes of its message."""
        return structs.replace(self.prepared(name, fields).write, **changes)

    def begin(self, *writes, request_id=b""):
        self.validation.commit(writes, request_id, self.outcomes.append, "worker")

    async def outcome(self):
        """Wait for the outcome of the only open batch."""
        await until(lambda: self.outcomes)
        (outcome,), self.outcomes[:] = self.outcomes, []
        return msgspec.msgpack.decode(outcome.raw, type=Verdicts).verdicts if isinstance(outcome, Response) else outcome

    async def verdicts(self, *writes):
        self.begin(*writes)
        return await self.outcome()

    @property
    def stored(self):
        """How often each record was written, by the committed state."""
        storage = self.fake.vault.reading().mount_storage(self.mount.uuid)
        return {name: len(storage.get(name)) for name in storage.list()}

    async def audit(self, path="log"):
        """Enable an audit device, and return it."""
        data_of(await self.fake.write(f"sys/audit/{path}", {"type": "file", "options": {"file_path": "discard"}}))
        log = self.fake.vault.audit_broker._open[f"{path}/"].device = Log()
        return log

    def open(self, name):
        """Return a resource of the engine."""
        return self.fake.vault.jobs.resource(self.mount, name, Address("here"), lambda _: Directory())

    def install(self, version, *, is_auth=False):
        """Make the engine or the auth method a plugin."""
        engines = self.fake.pipeline.methods if is_auth else self.fake.pipeline.engines
        engines.plugins["scripted"] = EntryPoint("group", "scripted", "a:B", "package", version)


def append(ctx):
    name = ctx.request.path.rpartition("/")[2]
    ctx.storage.put(name, (ctx.storage.get(name) or b"") + b".")
    return Response({"name": name})


@asynccontextmanager
async def started_leader():
    engine = Scripted()
    engine.preparable, engine.script = frozenset({"fields", "later"}), append
    async with started_vault(engines={"scripted": engine}) as fake:
        fake.pipeline.methods["scripted"] = engine
        for path in ("s/", "auth/s/"):
            await fake.mount(path, "scripted")
        yield Leader(fake, engine)


class Log:
    """An audit device in memory, which fails for the lines that have all words of `rejected`."""

    def __init__(self):
        self.rejected = ()
        self.lines = []

    @property
    def records(self):
        """The type and the last segment of the path of each record, except those of `sys/`."""
        found = ((each["type"], each["request"]["path"]) for each in map(msgspec.json.decode, self.lines))
        return [f"{kind} {path.rpartition('/')[2]}" for kind, path in found if not path.startswith("sys/")]

    def reject(self, kind, name):
        self.rejected = (f'"type":"{kind}"', f'fields/{name}"')

    def write(self, line):
        if self.rejected and all(word.encode() in line for word in self.rejected):
            raise DeviceFailed("the disk is full")
        self.lines.append(line)

    def check(self, *, has_failed):
        """Pass."""

    def close(self):
        """Keep the lines."""


class Address(Struct):
    """The settings of a `Directory`."""

    host: str


class Names(Substitute):
    """The substitute for a `Directory`."""

    names: list[str]


class Directory(Copyable):
    """A resource that can be borrowed."""

    def __init__(self):
        self.names = ["ann"]

    def copy(self):
        return repr(self.names).encode(), Names(self.names)

    async def aclose(self):
        """Do nothing."""


async def approle(fake, name="r", **role):
    """Create a role, and return the fields of a login."""
    await fake.write("sys/auth/approle", {"type": "approle"})
    await fake.write(f"auth/approle/role/{name}", {"role_id": name, **role})
    return {"role_id": name, "secret_id": data_of(await fake.write(f"auth/approle/role/{name}/secret-id"))["secret_id"]}


class Pair:
    """A leader and a standby. The test sees the standby's RPCs, and can act before the next one arrives."""

    def __init__(self, leader, standby):
        self.leader, self.standby = leader, standby
        self.sent = []
        self.meanwhile = None
        serve = leader.replica.handler

        async def served(body, sender):
            self.sent.append(msgspec.msgpack.decode(body, type=RpcRequest).kind)
            meanwhile, self.meanwhile = self.meanwhile, None
            if meanwhile is not None:
                await meanwhile()
            return await serve(body, sender)

        leader.replica.handler = served

    def start(self, path=PATH, fields=VALUE, **more):
        self.sent.clear()
        return self.standby.start(request_for(Operation.UPDATE, path, fields, **{"token": self.leader.root} | more))

    async def audit(self, file):
        await self.leader.write("sys/audit/file", {"type": "file", "options": {"file_path": str(file)}})


@asynccontextmanager
async def pair():
    async with started_vault() as leader, started_standby(leader) as standby:
        nodes = Pair(leader, standby)
        data_of(await nodes.start("secret/data/first"))
        yield nodes
