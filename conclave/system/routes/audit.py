"""sys/audit and sys/audit-hash: the audit devices, and the hashes of values in their logs.

Source: Vault's API page "/sys/audit"; JSON recorded from a real server.
"""

import asyncio
from typing import Annotated, Any, Final

from msgspec import Meta, Struct

from conclave.core.audit import broker
from conclave.core.audit.broker import AuditDevice, AuditTable
from conclave.core.audit.hashing import hasher
from conclave.core.audit.options import check_options, is_jsonx
from conclave.core.audit.records import Subject
from conclave.core.context.request_context import RequestContext, core_context
from conclave.core.state.view import AREA_AUDIT
from conclave.sdk.engine import Context, Engine, Feature, Operation, Request, Response, Step, operation
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.marks import common
from conclave.sdk.hints import hints
from conclave.system.lifecycle import Lifecycle

CREATION_REJECTED: Final = (
    "cannot enable audit device via API; use declarative, config-based audit device management instead "
    "(an audit block in the configuration of every node, then SIGHUP), or set unsafe_allow_api_audit_creation = true there"
)
DECLARED: Final = (
    "cannot disable configuration-managed audit device; remove its audit block from the configuration of every node, "
    "then reload them (SIGHUP)"
)
"""Both start with the words that clients know."""


@common("type", "options", "description")
class EnableAudit(Struct):
    """The new device."""

    type: Annotated[str, Meta(description="`file`, `socket` or `syslog`.")] = ""
    description: Annotated[str, Meta(description="A human-readable description.")] = ""
    options: Annotated[
        dict[str, Any],
        Meta(
            description="`file_path`, `mode`; `address`, `socket_type`; `facility`, `tag`; `format`, `log_raw`, `prefix`."
        ),
    ] = {}
    local: Annotated[
        bool, Meta(description="Stored, but without effect: there is no replication between clusters.")
    ] = False


class HashInput(Struct):
    input: Annotated[str, Meta(description="The value.")] = ""


class AuditOperations(Engine):
    """The audit part of `sys/`; mixed into `System`."""

    type = "system-audit"
    lifecycle: Lifecycle

    @operation("audit", read=True, sudo=True)
    @hints(title="Audit devices", lists="data")
    def list_devices(self, ctx: RequestContext) -> Response:
        """List the audit devices."""
        devices = {device.path: _describe(device) for device in _table(ctx).all()}
        return Response(devices, is_doubled=True)

    @operation("audit/{path...}", update=EnableAudit, sudo=True)
    @hints(edits=False)
    async def enable(self, ctx: RequestContext, path: str, body: EnableAudit) -> Step:
        """Add an audit device after a test record was written to it."""
        if not self.lifecycle.unsafe_options.audit_creation:
            raise InvalidRequest(CREATION_REJECTED)
        name = path.strip("/") + "/"
        if name == "/":
            raise InvalidRequest("backend path must be specified")
        if _table(ctx).at(name) is not None:
            raise InvalidRequest("path already in use")
        device = AuditDevice(
            path=name,
            type=body.type,
            description=body.description,
            options=broker.options_of(body.options),
            key=ctx.random(broker.KEY_BYTES),
            is_local=body.local,
        )
        ignored = check_options(device.type, device.options)
        if is_jsonx(device.options):  # an older node would write JSON
            ctx.require(Feature.VAULT_FIELDS)
        subject = Subject(Request(ctx.request.id, Operation.UPDATE, broker.TEST_PATH), Operation.UPDATE)
        forbidden = self.lifecycle.vault.audit_broker.forbidden
        await asyncio.to_thread(broker.probe, device, subject, forbidden, ctx.now_ns)  # a collector may be slow

        def put(step: Context) -> Response:
            if ignored:
                step.warn(f"options without effect: {', '.join(ignored)}")
            _table(core_context(step)).put(device)
            return Response()

        return put

    @operation("audit/{path...}", delete=True, sudo=True)
    @hints(destroys="The device stops recording, and the key of its hashes is lost.")
    def disable(self, ctx: RequestContext, path: str) -> Response:
        """Remove an audit device; its log remains."""
        name = path.strip("/") + "/"
        device = _table(ctx).at(name)
        if device is not None and device.is_declared:
            raise InvalidRequest(DECLARED)
        _table(ctx).remove(name)
        return Response()

    @operation("audit-hash/{path...}", update=HashInput, writes=False)
    @hints(title="Hash a value", belongs_to="audit")
    def hash_input(self, ctx: RequestContext, path: str, body: HashInput) -> Response:
        """Return the hash of a value as an audit device records it."""
        if not body.input:
            raise InvalidRequest('the "input" parameter is empty')
        device = _table(ctx).at(path.strip("/") + "/")
        if device is None:
            raise InvalidRequest(f'unknown audit backend "{path.strip("/")}/"')
        return Response({"hash": hasher(device.key)(body.input)}, is_doubled=True)


def _table(ctx: RequestContext) -> AuditTable:
    return AuditTable(ctx.view.area(AREA_AUDIT))


def _describe(device: AuditDevice) -> dict[str, Any]:
    return {
        "description": device.description,
        "local": device.is_local,
        "options": device.options,
        "path": device.path,
        "type": device.type,
    }
