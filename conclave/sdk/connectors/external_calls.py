"""Marks calls to external systems. Before a call, the node confirms that it still leads. With traces, the call gets a span.

    async with external_call("ldap", "search"):
        ...

`external_call` also works as the decorator of a coroutine function. Its two arguments are sent to the collector of traces, so
they must be constants of the program: never an address, a path, a statement or a user's name. `HttpClient` marks its own
calls.
"""

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractContextManager, asynccontextmanager, nullcontext

from msgspec import Struct

from conclave.sdk.connectors.deadlines import confirm_leadership


class ExternalCall(Struct):
    """One call. The caller sets `http_status` if it gets one."""

    system: str
    operation: str
    http_status: int = 0


observers: list[Callable[[ExternalCall], AbstractContextManager[None]]] = []
"""Functions that return the span for a call. `core/node/tracing.py` adds one while a node has traces; without traces, the
list is empty. If several nodes in one process have added one, the last is used for all calls."""


@asynccontextmanager
async def external_call(system: str, operation: str) -> AsyncIterator[ExternalCall]:
    """Mark the enclosed code as one call.

    Raises:
        Unavailable: this node no longer leads. Its call could undo what the next leader has done since.
    """
    await confirm_leadership()
    call = ExternalCall(system, operation)
    with observers[-1](call) if observers else nullcontext():
        yield call
