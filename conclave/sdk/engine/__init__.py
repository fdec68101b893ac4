"""The engine contract: the declaration of a secrets engine or auth method, and the interface that it may use.

An engine is a class with a `type` and methods marked by `@operation`. Routing, validation, existence (create or update),
sudo, OpenAPI and help are all derived from the declaration.

    class Totp(Engine):
        type = "totp"

        @operation("keys/{name}", update=CreateKey)
        def create_key(self, ctx: Context, name: str, body: CreateKey) -> Response: ...

A local operation is an ordinary function. It runs on the event loop, for at most 5 ms, and is atomic: its changes through
`ctx.storage` become one log entry, or are dropped if it raises. An operation that waits for external systems is a coroutine
function. If only some requests take long (a batch of signatures), an ordinary function reads the necessary data, and returns
a coroutine for those requests.

A coroutine changes state in atomic steps, and returns the last one:

    @operation("creds/{role}", read=True, writes=True)
    async def create_credentials(self, ctx: Context, role: str) -> Step:
        user = new_user(ctx, role)
        await ctx.atomically(lambda step: note_intent(step, user))
        await create_in_database(user)
        return lambda step: keep(step, user)

The response of the last step is the response of the request. It is wrapped if the client requested that, and recorded
together with the changes of that step. So no client gets the response of an earlier step, whatever happens to the leader.

An engine that creates something in an external system (an account in a database) declares `calls_outside`, takes a
`MountContext`, and begins a lease before it creates anything. `end_lease` reverts that; the core calls it when the lease
expires or is revoked, and also if no client got the response.

Start reading with `declarations.py` and `base.py`; `contexts.py` and `storage.py` have what a handler gets, and
`responses.py` what it returns.
"""

from conclave.cluster.features import Feature
from conclave.sdk.engine.base import Engine
from conclave.sdk.engine.contexts import (
    CALL_SECONDS_MAX,
    Context,
    HeldLease,
    JobResult,
    MountContext,
    MountInfo,
    Resource,
    Step,
    TokenView,
)
from conclave.sdk.engine.declarations import (
    PLACEHOLDER,
    AuthKind,
    Declaration,
    Match,
    compile_pattern,
    generality,
    operation,
)
from conclave.sdk.engine.responses import (
    IssuedToken,
    Later,
    Login,
    ParametersWithGroups,
    Renewal,
    Response,
    TokenParameters,
    raw_json,
)
from conclave.sdk.engine.spellings import Spelling
from conclave.sdk.engine.storage import Storage
from conclave.sdk.engine.works import Works
from conclave.sdk.messages import AuditedHeader, Auth, Download, Lease, Operation, Request, WrapInfo

__all__ = [
    "CALL_SECONDS_MAX",
    "PLACEHOLDER",
    "AuditedHeader",
    "Auth",
    "AuthKind",
    "Context",
    "Declaration",
    "Download",
    "Engine",
    "Feature",
    "HeldLease",
    "IssuedToken",
    "JobResult",
    "Later",
    "Lease",
    "Login",
    "Match",
    "MountContext",
    "MountInfo",
    "Operation",
    "ParametersWithGroups",
    "Renewal",
    "Request",
    "Resource",
    "Response",
    "Spelling",
    "Step",
    "Storage",
    "TokenParameters",
    "TokenView",
    "Works",
    "WrapInfo",
    "compile_pattern",
    "generality",
    "operation",
    "raw_json",
]
