"""Reads that the server makes for itself, to see an object as the API shows it. They have no token, and count as no use."""

from collections.abc import Coroutine
from contextlib import suppress
from typing import Any, override

from msgspec import json

from conclave.core.context.plans import Plan
from conclave.core.context.request_context import RequestContext, Runtime
from conclave.core.routing.locations import Location
from conclave.core.routing.mounts import Mount
from conclave.core.state.view import StateView
from conclave.sdk.engine import Match, Operation, Request
from conclave.sdk.engine.reports import Stored
from conclave.sdk.errors import UnsupportedOperation
from conclave.sdk.fields.bodies import convert_fields
from conclave.sdk.records import WatchedRecords


class OwnRead(RequestContext):
    """The read of a path below a mount. Afterwards, `records` has the paths of the mount's records behind it."""

    def __init__(self, view: StateView, runtime: Runtime, mount: Mount, path: str) -> None:
        info = mount.info(view.limits.default_lease_ttl_seconds, view.limits.max_lease_ttl_seconds)
        plan = Plan(view.engine_of(mount), None, {}, Location(mount.path + path, mount, path, view.namespace), info)
        request = Request("", Operation.READ, mount.path + path, namespace=view.namespace.path)
        super().__init__(plan, request, view, None, runtime)
        self._storage = self.records = WatchedRecords(view.mount_storage(mount.uuid))

    @override
    def note_use(self, stored: Stored, name: str) -> None:
        """Record nothing, because no client has read it."""

    def route(self, operation: Operation) -> Match | None:
        """Return the handler of an operation at this path."""
        with suppress(UnsupportedOperation):
            return self.plan.engine.match(self.plan.location.relative_path, operation) if self.plan.engine else None
        return None

    def data(self) -> dict[str, Any] | None:
        """Return the response's data; None if the read fails. It is empty unless the read only shows stored state at once."""
        read, engine = self.route(Operation.READ), self.plan.engine
        if read is None or engine is None:
            return {}
        declared = read.declaration
        if declared.writes or declared.calls_outside or declared.is_local or declared.while_sealed:
            return {}
        try:
            body = {} if declared.fields is None else {"body": convert_fields(declared.fields, {})}
            response = engine.handler_named(declared.handler_name)(self, **read.arguments, **body)
            if isinstance(response, Coroutine):
                response.close()
                return {}
            return json.Decoder(float_hook=float).decode(json.encode(response.data)) or {}
        except Exception:  # noqa: BLE001  # A handler may need a token, or be a plugin's.
            return None
