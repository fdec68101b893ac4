"""The `ctx` of an operation that also works on a sealed node. It has no token, mount or storage."""

import os
from collections.abc import Callable
from typing import override

from conclave.core.context.request_context import Advice, Runtime
from conclave.sdk.engine import Context, MountContext, MountInfo, Request, Storage
from conclave.sdk.engine.feature_gates import FeatureGates
from conclave.sdk.engine.reports import Stored


class NodeContext(FeatureGates, Context):
    """The part of a context that needs no keys. A handler that uses another part has a bug, and gets an `AssertionError`.

    Attributes:
        now_ns: the cluster's time.
        ahead_ns: the cluster's time minus the wall clock.
    """

    __slots__ = ("ahead_ns", "now_ns", "request")  # These replace the read-only properties of the protocol.
    request: Request
    now_ns: int
    ahead_ns: int
    token = None

    def __init__(self, request: Request, now_ns: int, ahead_ns: int, runtime: Runtime) -> None:
        self.request = request
        self.now_ns = now_ns
        self.ahead_ns = ahead_ns
        self.warnings: list[str] = []
        self._runtime = runtime

    @property
    @override
    def storage(self) -> Storage:
        raise AssertionError("an operation of sealed nodes has no storage")

    @property
    @override
    def mount(self) -> MountInfo:
        raise AssertionError("an operation of sealed nodes has no mount")

    @property
    @override
    def cluster_version(self) -> int:
        return self._runtime.cluster_version

    @override
    def random(self, length: int) -> bytes:
        return os.urandom(length)

    @override
    def warn(self, text: str) -> None:
        self.warnings.append(text)

    @override
    def advise(self, text: str) -> None:
        self.warnings.append(Advice(text))

    @override
    def within_grant(self, seconds: int) -> int:
        return seconds  # Without a token, there is no grant whose end could shorten a lifetime.

    @override
    def emit(self, event_type: str, path: str, /, **metadata: str | int) -> None:
        raise AssertionError("an operation of sealed nodes has no events")

    @override
    def note_use(self, stored: Stored, name: str) -> None:
        raise AssertionError("an operation of sealed nodes has no storage")

    @override
    def last_use_ns(self, stored: Stored, name: str) -> int:
        raise AssertionError("an operation of sealed nodes has no storage")

    @override
    async def in_thread[T](self, work: Callable[[], T]) -> T:
        return await self._runtime.in_thread(work)

    @override
    async def atomically[T](self, step: Callable[[MountContext], T]) -> T:
        raise AssertionError("an operation of sealed nodes has no steps")
