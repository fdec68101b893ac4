"""The plan of a request: its namespace, mount and handler. `core/request/pipeline.py` creates and follows it."""

from collections.abc import Callable, Mapping

from msgspec import Struct

from conclave.core.policy.targets import Target
from conclave.core.routing.locations import Location
from conclave.sdk.engine import Declaration, Engine, MountInfo, Request
from conclave.sdk.errors import RequestError
from conclave.telemetry.metrics import Times


class Plan(Struct, frozen=True):
    """The plan of a request; the same for all requests with this path and operation while the mounts do not change.

    Attributes:
        engine, declaration, arguments: the handler and the values of its path's placeholders; None if there is none.
        location: the mount, and the path in it.
        info: what the engine may know of the mount.
        rejection: creates the error, if the request cannot be served. Only a client that passes authorization gets it.
        writes: whether only the leader can serve it.
        only_creates: whether it writes only if the named record does not exist, as transit's `encrypt` creates a missing key.
            `writes` is then False. The record is looked up after the token is checked, so that invalid tokens learn nothing.
        times: receives the duration of such requests.
        is_local: whether it concerns the addressed node itself.
        is_authenticated: whether it needs a token. Paths that do not exist need one, too, so that nobody can probe for them.
        is_costly: whether its handler writes, and computes for much longer than a read takes (`Engine.costly`).
        is_preparable: whether a worker or a standby may prepare the write (`Engine.preparable`).
        may_leave: whether a request without a namespace header may still belong to another namespace than the root. That is
            so if its path matches no mount, and thus may start with a namespace's name. It is also so if its token or lease
            decides the namespace, as for `auth/token/lookup-self`.
        lacks_engine: whether this node cannot use the mount's engine. That may change, so such a plan is not cached.
        is_loading: whether the request should wait until the mount's engine is loaded, and then be planned again.
        target: the path for policies, if rules can spell it in other ways.
        version: of the engine, if it has a handler.
        may_have_effects: whether even a read may have an effect, because it belongs to `sys/` or calls an external system.
    """

    engine: Engine | None
    declaration: Declaration | None
    arguments: Mapping[str, str]
    location: Location
    info: MountInfo | None = None
    rejection: Callable[[], RequestError] | None = None
    writes: bool = False
    only_creates: bool = False
    times: Times | None = None
    is_local: bool = False
    is_authenticated: bool = True
    is_costly: bool = False
    is_preparable: bool = False
    may_leave: bool = False
    lacks_engine: bool = False
    is_loading: bool = False
    target: Target | None = None
    version: str = ""
    may_have_effects: bool = True

    @property
    def may_change_outside(self) -> bool:
        """Whether its coroutine may change an external system. A login, which needs no token, only queries that system."""
        if self.engine is None or self.engine.only_reads_outside:
            return False
        return self.writes and self.is_authenticated and self.engine.calls_outside

    def outside_seconds(self, request: Request) -> float:
        """Return how long a request may wait for external systems or for a person; 0 if its operation waits for neither."""
        if self.engine is None or self.declaration is None:
            return 0
        if self.engine.calls_outside or self.declaration.calls_outside:
            return max(request.seconds_max, self.declaration.person_seconds)
        return self.declaration.person_seconds
