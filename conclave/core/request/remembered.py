"""A cache of responses, for operations whose result depends only on their records (`Declaration.is_repeatable`).

`Pipeline.perform` comes here only after a request's authorization, and only if the request has no query and no body. So the
path identifies the response. The pipeline tries `recall`, and otherwise calls `compute`. `Results` (`core/state/derived.py`)
returns a response only while the records that its handler has read are unchanged.

Each response is kept encrypted under a key of this process, with its hashed forms for the audit log. The entries are in the
barrier's caches, so they count for the budget of all caches, and are dropped when the node is sealed.
"""

from collections.abc import Callable
from itertools import count
from typing import Any, Final

from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from msgspec import Raw, Struct

from conclave.caching import BUDGET
from conclave.core.context.plans import Plan
from conclave.core.context.request_context import RequestContext, Runtime
from conclave.core.routing.mounts import Mount
from conclave.core.state.derived import Results
from conclave.core.state.view import StateView
from conclave.sdk.engine import Later, Lease, MountInfo, Response
from conclave.sdk.engine.reports import Stored

DATA_BYTES_MAX: Final = 32 << 10
"""Larger responses would displace many others."""
_NONCE_BYTES: Final = 12
_HASH_BYTES: Final = 80  # an estimate for one hashed string of an audit record


class _Kept(Struct, gc=False):
    mount: Mount
    info: MountInfo | None
    nonce: bytes
    encrypted: bytes  # the response's `data`, as JSON text
    lease: Lease | None
    used: tuple[tuple[Stored, str], ...]  # the secrets and roles whose use the handler has noted for reports
    hashed: dict[Any, Raw]  # `Response.hashed_data`; it starts empty, and `core/audit/records.py` fills it


class RememberedResponses:
    """The responses of one process, by their paths."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._results: Results[str, _Kept] = Results()
        self._cipher = AESGCM(AESGCM.generate_key(256))
        self._nonces = count()  # A counter is enough, because the key is new and only this object uses it.

    def recall(self, plan: Plan, view: StateView) -> Response | None:
        """Return the response to a read without fields, if its records and its mount are unchanged."""
        location = plan.location
        kept = self._results.find(view, location.path)
        if kept is None or kept.mount != location.mount or kept.info != plan.info:
            return None
        # The handler does not run, so its uses are noted here, with the time of the wall clock.
        if (uses := self._runtime.uses) is not None:
            for stored, name in kept.used:
                uses.add(kept.mount.uuid, stored, name, view.now_ns - view.ahead_ns)
        data = Raw(self._cipher.decrypt(kept.nonce, kept.encrypted, None))
        return Response(data, None, kept.lease, mount_type=kept.mount.type, hashed_data=kept.hashed)

    def compute(self, context: RequestContext, run: Callable[[RequestContext], Response | Later]) -> Response | Later:
        """Run the handler of a read. Keep its response if the data is JSON text, and `recall` can rebuild the rest."""
        if not BUDGET.admits():  # Once the caches are nearly full, only a random share of the responses is kept.
            return run(context)
        view = context.view
        plan = context.plan
        mount = context.plan.location.mount
        response, reads = view.transaction.record(run, context)
        if not isinstance(response, Response) or not isinstance(response.data, Raw) or mount is None:
            return response
        # Any other field, such as a warning or `depends_on_time`, keeps the response out of the cache.
        is_plain = response == Response(response.data, None, response.lease, mount_type=mount.type)
        if is_plain and memoryview(response.data).nbytes <= DATA_BYTES_MAX:
            data = bytes(response.data)
            nonce = next(self._nonces).to_bytes(_NONCE_BYTES)
            kept = _Kept(
                mount, plan.info, nonce, self._cipher.encrypt(nonce, data, None), response.lease, context.used, {}
            )
            # The entry's size must include the hashed forms, which do not exist yet. This estimate also counts the JSON keys,
            # although they are not hashed. That leaves room for the form of a second audit device.
            strings = data.count(b'"') // 2
            size_bytes = 2 * (len(plan.location.path) + len(data)) + _HASH_BYTES * strings
            self._results.keep(view, plan.location.path, kept, reads, size_bytes)
            response.hashed_data = kept.hashed
        return response
