"""The progress of a write on the leader, which the atomic steps of its handler share.

`core/node/execution.py` creates an `Attempt` for each execution, and the pipeline and the handler's context fill it in. If
the handler fails or the leadership ends, it tells whether the request may run again, and what must be cleaned up.
"""

from collections.abc import Callable

from msgspec import Struct

from conclave.core.scope import Scope
from conclave.core.state.view import StateView
from conclave.sdk.engine import Request


class Attempt(Struct, eq=False):
    """One attempt to execute a request on the leader; all its steps belong to the term in which it began.

    Attributes:
        request_id: identifies a forwarded request in the log; empty for a request of this node's own clients.
        leadership: the scope of `Level.LEADING` in which it began. Once that has ended, the attempt must not go on: a later
            leader may have executed the request, or reported its outcome.
        is_concluded: whether its last step was run.
        has_committed: whether a part of it is or may be in the log, so that it must not be restarted.
        lease_ids: the leases that it has begun (`core/leases/secret_leases.py`).
        handed_out: the id of the lease in the response of its last step; empty for none. The other leases are rolled back.
        is_uncertain: whether the outcome of a step is unknown; it may still be committed.
        is_confidential: whether its response must stay out of the log entry, which normally has it for the forwarding node.
            A handler can ask for that. It also applies under a namespace's seal, whose key does not encrypt the log.
        failure_event: the encoded event that is emitted if its coroutine fails (`emit_on_failure`); empty for none.
        store_lockout: stores a user's lockout after a rejected login. A failed request loses its transaction, so this is
            called with a new one.
        released: set if the request unwraps the token of an approved request (`core/request/approvals/`). It is that
            approved request, which is executed next. The client gets its outcome.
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
