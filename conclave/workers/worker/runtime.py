"""The runtime of handlers in a worker. Calls that need the main process raise `NeedsLeader`."""

from collections.abc import Callable
from typing import NoReturn, TypeVar, cast

from msgspec import Struct

from conclave.cluster.features import PROTOCOL
from conclave.core.context.caches import bounded_put
from conclave.core.request.authorization import NeedsLeader
from conclave.core.threads.pool import NODE, Requester, Threads
from conclave.core.uses.notes import Notes
from conclave.sdk.connectors.resources import OPEN_MAX, Copy
from conclave.sdk.engine import MountInfo, Resource
from conclave.workers.ipc.channel import Channel
from conclave.workers.ipc.config_sync import from_main
from conclave.workers.ipc.messages import Borrow, Reply, Used, Verdict

S = TypeVar("S", bound=Struct)
R = TypeVar("R", bound=Resource)
T = TypeVar("T")


class WorkerRuntime:
    """A context's `Runtime`, and its `LeaderServices`.

    Attributes:
        borrowed: the copies of resources that the write in preparation has used; None during a read.
    """

    def __init__(self, channel: Channel) -> None:
        self.borrowed: list[tuple[str, str, bytes]] | None = None
        self.uses: Notes | None = None
        self._dropped_uses = 0
        self._channel = channel
        self._copies: dict[tuple[str, str], Copy] = {}
        self._threads = Threads()

    def record_uses(self, *, is_on: bool) -> None:
        """Start or stop to note the reads of secrets."""
        self.uses = (self.uses or Notes(lambda: None, self._count_dropped)) if is_on else None

    def _count_dropped(self, count: int) -> None:
        self._dropped_uses += count

    def take_uses(self) -> Used | None:
        """Return the message with the notes since the last call; None if there are none."""
        if self.uses is None or not (taken := self.uses.take()):
            return None
        dropped, self._dropped_uses = self._dropped_uses, 0
        return Used(list(taken.items()), dropped)

    @property
    def leader_services(self) -> "WorkerRuntime":
        return self

    @property
    def cluster_version(self) -> int:
        """This program's protocol for a write, because the main process commits prepared writes only at that version."""
        if self.borrowed is None:
            raise NeedsLeader
        return PROTOCOL

    async def in_thread(self, work: Callable[[], T], requester: Requester = NODE) -> T:
        """Run a computation in a thread."""
        return await self._threads.run(work, requester)

    def resource(self, mount: MountInfo, name: str, settings: S, make: Callable[[S], R]) -> R:
        """Return the copy of a resource (`resources.Copyable`); without one, request it for later requests."""
        del make
        if self.borrowed is None:
            raise NeedsLeader
        key = (mount.uuid, name)
        copy = self._copies.get(key)
        if copy is None or copy.settings != settings:
            self._channel.request(Borrow(*key), lambda reply: self._keep(key, reply))
            raise NeedsLeader
        self.borrowed.append((*key, copy.version))
        return cast("R", copy.thing)

    def _keep(self, key: tuple[str, str], reply: Reply) -> None:
        if reply.verdict is Verdict.DONE:
            bounded_put(self._copies, key, from_main(reply.data, Copy), OPEN_MAX)

    def forget_copies(self) -> None:
        """Drop the copies, which may be outdated."""
        self._copies.clear()

    @property
    def leader_address(self) -> str:
        """Only the main process knows the members."""
        raise NeedsLeader

    def _reject(self, *_arguments: object, **_named: object) -> NoReturn:
        raise NeedsLeader

    atomically = expect = call = _reject
