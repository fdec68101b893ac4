"""The `ctx` of an operation that also works on a sealed node. It has no token, mount or storage."""

import os
from typing import TypeVar

from typing_extensions import override

from conclave.core.context.request_context import Runtime
from conclave.sdk.engine import Request
from conclave.sdk.feature_gates import FeatureGates

T = TypeVar("T")


class NodeContext(FeatureGates):
    """The part of the SDK's `Context` that needs no keys."""

    token = None

    def __init__(self, request: Request, now_ns: int, runtime: Runtime) -> None:
        self.request = request
        self.now_ns = now_ns
        self.random = os.urandom
        self.in_thread = runtime.in_thread
        self.warnings: list[str] = []
        self.warn = self.warnings.append
        self._runtime = runtime

    @property
    @override
    def cluster_version(self) -> int:
        return self._runtime.cluster_version
