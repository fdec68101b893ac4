"""The interface through which tracing watches the stages of a request: authorization, handler, forwarding and commit.

If a process has an observer, the code that serves a request hands each stage to it, instead of running that stage directly.
The only implementation is in `core/node/tracing.py`, and records a span around each stage. Without traces, a process's
observer is None.
"""

from collections.abc import Awaitable, Callable, Coroutine, Mapping
from typing import Any, Protocol

from conclave.core.context.plans import Plan
from conclave.sdk.engine import Declaration, Engine, Request, Response, Step

type Handled = Response | Coroutine[Any, Any, Response | Step]
"""The result of calling a handler: its response, or a coroutine if the handler has to wait."""


class Observer(Protocol):
    """Runs each piece of work that it is given exactly once, and passes on its result or exception."""

    def run[T](self, step: Callable[..., None], request: Request, done: Callable[[T], None]) -> None:
        """Begin or resume a request with `step(request, done)`. The request ends with its first `done`."""

    def is_running(self, request: Request) -> bool:
        """Tell whether the caller is within `run` for this request."""

    def is_recording(self, request: Request) -> bool:
        """Tell whether this request's spans are recorded. Tracing may record only a sample of the requests."""

    def planned(self, plan: Plan, request: Request) -> None:
        """Learn the mount and operation of a request."""

    def authorize[T](self, plan: Plan, request: Request, check: Callable[[], T]) -> T:
        """Run the check of token and policies."""

    def call_handler(
        self, engine: Engine, declaration: Declaration, arguments: Mapping[str, str], request: Request, context: Any
    ) -> Handled:
        """Run `handlers.call_handler`."""

    async def forward[T](self, request: Request, exchange: Awaitable[T]) -> T:
        """Wait for the leader."""

    def commit[T](self, propose: Callable[..., None], done: Callable[[T], None], name_of: Callable[[T], str]) -> None:
        """Run `propose(done)`; `name_of` describes its result."""
