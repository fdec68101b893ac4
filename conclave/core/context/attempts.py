"""The progress of a write on the leader, which the steps of its handler share."""

from collections.abc import Callable

from msgspec import Struct

from conclave.core.scope import Scope
from conclave.core.state.view import StateView
from conclave.sdk.engine import Request


class Attempt(Struct, eq=False):
    """One attempt to execute a request on the leader; all its steps belong to the term in which it began.

    Attributes:
        request_id: identifies a forwarded request in the log; empty for a request of this node's own clients.
        leadership: the scope of `Level.LEADING`. A later leader may have executed the request, or reported its outcome.
        is_concluded: whether its last step was run.
        has_committed: whether a part of it is or may be in the log, so that it must not be restarted.
        lease_ids: the leases that it has begun (`core/leases/secret_leases.py`).
        handed_out: the lease in the response of its last step.
        is_uncertain: whether the outcome of a step is unknown; it may still be committed.
        is_confidential: whether its response must stay out of the log, which a namespace's key does not encrypt.
        failure_event: recorded if its coroutine fails.
        store_lockout: the write of a rejected login, whose other changes are dropped.
        released: the approved request that it has unwrapped, which is executed next, and whose outcome it gets.
    """

    request_id: bytes
    leadership: Scope
    is_concluded: bool = False
    has_committed: bool = False
    lease_ids: list[str] = []
    handed_out: str = ""
    is_uncertain: bool = False
    is_confidential: bool = False
    failure_event: bytes = b""
    store_lockout: Callable[[StateView], None] | None = None
    released: Request | None = None
