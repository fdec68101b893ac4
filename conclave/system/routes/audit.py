"""sys/audit, sys/audit-hash and sys/audit-chain: the audit devices, the hashes of values in their logs, and their proofs.

A *declared* device comes from an `audit` block of the configuration. A *chained* device adds a keyed hash to each record, so
that changes of its log can be detected (`core/audit/chain/links.py`). A *run* is an uninterrupted series of such records from
one node under one key, and a *checkpoint* is the last confirmed record of a run. Each *epoch* of the keyring has its own key
for the chain (`storage/barrier/keyring.py`).

Source: Vault's API page "/sys/audit"; JSON recorded from a real server.
"""

import asyncio
import base64
from dataclasses import dataclass
from typing import Annotated, Any, Final

from msgspec import Meta, Struct, structs

from conclave.core.audit import broker
from conclave.core.audit.broker import AuditDevice, AuditTable
from conclave.core.audit.hashing import hasher
from conclave.core.audit.options import check_options
from conclave.core.audit.records import Subject
from conclave.core.context.request_context import RequestContext, core_context
from conclave.core.state.view import AREA_AUDIT
from conclave.formats.timestamps import rfc3339
from conclave.sdk.engine import Context, Later, Operation, Request, Response, Step, Works, operation
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.marks import common, one_of
from conclave.sdk.hints import hints
from conclave.storage.barrier.derived_keys import NO_EPOCH, chain_keys, epoch_ends_ns
from conclave.system.lifecycle.node import Lifecycle
lazy from conclave.core.audit.chain.links import CLAIM_BYTES, CLAIMS_MAX, valid_claims
lazy from conclave.core.audit.chain.table import CheckpointTable

CREATION_REJECTED: Final = (
    "cannot enable audit device via API; use declarative, config-based audit device management instead "
    "(an audit block in the configuration of every node, then SIGHUP), or set unsafe_allow_api_audit_creation = true there"
)
DECLARED: Final = (
    "cannot disable configuration-managed audit device; remove its audit block from the configuration of every node, "
    "then reload them (SIGHUP)"
)
"""This message and the one above start with the words that existing clients know."""


@common("type", "options", "chain", "description")
class EnableAudit(Struct):
    """The new device."""

    type: Annotated[
        str, Meta(description="Required. `file`, `socket` or `syslog`."), one_of("file", "socket", "syslog")
    ] = ""
    description: Annotated[str, Meta(description="A human-readable description.")] = ""
    options: Annotated[
        dict[str, Any],
        Meta(
            description="File: `file_path`, `mode`. Socket: `address`, `socket_type`. Syslog: `facility`, `tag`. See "
            "docs/reference/audit.md for all options."
        ),
    ] = {}
    local: Annotated[bool, Meta(description="Stored, but without effect: there is no performance replication.")] = False
    chain: Annotated[
        bool,
        Meta(description="Sets the option `chain`, so that `conclave audit verify` can detect changes of the log."),
    ] = False


class HashInput(Struct):
    input: Annotated[str, Meta(description="Required. The value to hash.")] = ""


class VerifyClaims(Struct):
    claims: Annotated[
        str,
        Meta(
            description="Required. Base64 of up to 1,000 records' SHA-256 digests, "
            "each followed by its 16-byte keyed hash."
        ),
    ] = ""


@dataclass
class AuditOperations:
    """The audit part of `sys/`."""

    lifecycle: Lifecycle

    @operation("audit", read=True, sudo=True)
    @hints(title="Audit devices", lists="data")
    def list_devices(self, ctx: RequestContext) -> Response:
        """List the audit devices."""
        devices = {device.path: _describe(device) for device in _table(ctx).all()}
        # With `is_doubled`, each key of `data` is repeated at the top level of the response.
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
            options=broker.options_of(body.options) | ({"chain": "true"} if body.chain else {}),
            key=ctx.random(broker.KEY_BYTES),
            is_local=body.local,
        )
        ignored = check_options(device.type, device.options)
        if b"\n" in device.prefix or b"\r" in device.prefix:  # It would add lines of the client's choice to a log.
            raise InvalidRequest("the prefix must not contain a line break")
        if device.type == "file" and device.options.get("max_bytes"):
            raise InvalidRequest("only an audit block in the configuration can set max_bytes, because it deletes logs")
        # Write the test record. For a chained device, it is a run of its own, whose checkpoint is stored with the device.
        run = None
        if device.is_chained:
            run = self.lifecycle.vault.audit_chains.new_run(device)
        subject = Subject(Request(ctx.request.id, Operation.UPDATE, broker.TEST_PATH), Operation.UPDATE)
        forbidden_directories = self.lifecycle.vault.audit_broker.forbidden
        write_chained = run.write if run else None
        # This needs a thread, because the server behind a device may be slow.
        await asyncio.to_thread(broker.probe, device, subject, forbidden_directories, ctx.wall_ns, write_chained)
        if run is not None:
            run.end(is_exact=True)  # The run certainly has no further record.

        def put(step: Context) -> Response:
            if ignored:
                step.advise(f"options without effect: {', '.join(ignored)}")
            _table(core_context(step)).put(device)
            if run is not None and (checkpoint := run.checkpoint(step.wall_ns)):
                _checkpoints(core_context(step)).advance(checkpoint)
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

    # This update changes nothing. With `writes=False`, it need not run on the leader.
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

    # The next two routes verify the chain. With `WITHOUT_CHECKPOINT`, their own audit records cause no new checkpoint.

    @operation("audit-chain", read=True, works=Works.WITHOUT_CHECKPOINT)
    @hints(title="Checkpoints of chained audit logs")
    def read_checkpoints(self, ctx: RequestContext) -> Response:
        """Return how far the logs of devices with `chain` must reach, so that `conclave audit verify` detects truncation."""
        # The present ends of this node's file devices may be later than the stored checkpoints. Each run's latest one wins.
        known = [*_checkpoints(ctx).all(), *self.lifecycle.vault.audit_chains.of_files()]
        latest = {each.run: each for each in sorted(known, key=lambda each: (each.run, each.progress))}
        shown = [structs.asdict(each) | {"time": rfc3339(each.time_ns)} for each in latest.values()]
        # The committed keyring comes first, because the view's keyring may have an epoch that a rotation has only proposed.
        ends_ns = epoch_ends_ns(self.lifecycle.vault.committed_keyring or ctx.view.barrier.keyring)
        return Response({"checkpoints": shown, "epoch_ends_ns": ends_ns})

    @operation("audit-chain/verify", update=VerifyClaims, writes=False, works=Works.WITHOUT_CHECKPOINT)
    @hints(title="Compare keyed hashes of audit records", belongs_to="")
    def verify_claims(self, ctx: RequestContext, body: VerifyClaims) -> Later:
        """Check audit records for `conclave audit verify`. `invalid` lists the failing records' positions, from 0."""
        if len(body.claims) * 3 > CLAIMS_MAX * CLAIM_BYTES * 4:  # Base64 has 4 characters for 3 bytes.
            raise InvalidRequest(f"there can be at most {CLAIMS_MAX} claims in a request")
        try:
            claims = base64.b64decode(body.claims, validate=True)
        except ValueError:
            raise InvalidRequest("claims is not valid base64") from None
        if not claims or len(claims) % CLAIM_BYTES:
            raise InvalidRequest(f"claims must have {CLAIM_BYTES} bytes for each record")
        return _compare(claims, chain_keys(ctx.view.barrier.keyring))


async def _compare(claims: bytes, keys: dict[str, bytes]) -> Response:
    """Check each *claim*, a record's digest with its keyed hash, against the chain keys of the epochs.

    The response lists the positions of the claims that no key confirms, and of those that each epoch's key confirms.
    """
    invalid = set(range(len(claims) // CLAIM_BYTES))
    epochs: dict[str, list[int]] = {}
    for epoch, key in reversed(keys.items()):  # the newest first; `NO_EPOCH` is the time before the first epoch
        valid = valid_claims(key, claims, sorted(invalid))
        invalid.difference_update(valid)
        if valid and epoch != NO_EPOCH:
            epochs[epoch] = valid
        if not invalid:
            break
        await asyncio.sleep(0)  # Each key may take a millisecond.
    data: dict[str, Any] = {"invalid": sorted(invalid)}
    if epochs:
        data["epochs"] = epochs
    return Response(data)


def _checkpoints(ctx: RequestContext) -> CheckpointTable:
    return CheckpointTable(ctx.view)


def _table(ctx: RequestContext) -> AuditTable:
    return AuditTable(ctx.view.area(AREA_AUDIT))


def device_at(ctx: RequestContext, path: str) -> AuditDevice | None:
    return _table(ctx).at(path.strip("/") + "/")


def _describe(device: AuditDevice) -> dict[str, Any]:
    return {
        "description": device.description,
        "local": device.is_local,
        "options": device.options,
        "path": device.path,
        "type": device.type,
    }
