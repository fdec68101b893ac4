"""sys/internal/inspect and sys/raw: how this server routes and parses requests, and its stored records.

They are for debugging, and off unless the configuration has `introspection_endpoint` or `raw_storage_endpoint`. Records
lie in areas ("mounts", "policies", "logical/<uuid of a mount>", …); keys by which nodes join and sign are never shown.

Source: Vault's API pages "sys/internal/inspect/router" and "sys/raw"; shapes recorded from a real server.
"""

import base64
import binascii
from dataclasses import dataclass
from typing import Annotated, Any, Final

from msgspec import Meta, Struct

from conclave.core.context.request_context import RequestContext
from conclave.core.identity.groups import GENERATION
from conclave.core.routing.mounts import Mount
from conclave.core.state.local_records import MEMBER_SECRETS
from conclave.core.state.view import (
    AREA_AUDIT,
    AREA_CLUSTER,
    AREA_IDENTITY,
    AREA_LEASE_QUOTAS,
    AREA_LEASES,
    AREA_LOGICAL,
    AREA_MOUNTS,
    AREA_PENDING_DELETIONS,
    AREA_POLICIES,
    AREA_QUOTAS,
    AREA_SETTINGS,
    AREA_TOKENS,
)
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import Later, Response, Works, operation
from conclave.sdk.errors import InvalidRequest, NotFound, unsupported_path
from conclave.sdk.hints import hints
from conclave.sdk.listing import Page, list_keys, list_names
from conclave.sdk.records import Records
from conclave.system.lifecycle.provided import Provided

ROUTED_AT_ONCE: Final = 256
"""How many mounts are described before yielding to the event loop."""
AREAS: Final = frozenset(
    {
        AREA_AUDIT,
        AREA_CLUSTER,
        AREA_PENDING_DELETIONS,
        AREA_IDENTITY,
        AREA_LEASE_QUOTAS,
        AREA_LEASES,
        AREA_MOUNTS,
        AREA_POLICIES,
        AREA_QUOTAS,
        AREA_SETTINGS,
        AREA_TOKENS,
    }
)
"""Directories of the core's own records; `logical/<uuid>` has those of a mount."""
PROTECTED: Final = frozenset(f"{AREA_CLUSTER}/{name}" for name in MEMBER_SECRETS)
"""Keys by which nodes become members and sign certificates."""
_TAGS: Final = frozenset({"root", "accessor", "uuid", "storage"})
_ENCODINGS: Final = frozenset({"", "base64"})


class RawRead(Struct):
    """How a record is shown."""

    encoding: Annotated[str, Meta(description="`base64`, which most records need, or nothing for text.")] = ""


class RawWrite(Struct):
    value: Annotated[str, Meta(description="The record's content.")] = ""
    encoding: Annotated[str, Meta(description="`base64` if the value is encoded like that.")] = ""


@dataclass
class InspectionOperations:
    """The part of `sys/` for debugging."""

    provided: Provided  # Its `diagnostics` tell which of the two settings are on.
    # The web interface does not offer the paths that start like these.
    unlisted = ("internal/", "raw")

    @operation("internal/inspect/router/{tag}", read=True, sudo=True)
    def inspect_router(self, ctx: RequestContext, tag: str) -> Later:
        """List all mounts as the router sees them. `{tag}` is `root`, `accessor`, `uuid` or `storage`."""
        if not self.provided.diagnostics.introspection or tag not in _TAGS:
            raise unsupported_path()
        mounts = ctx.view.router.mounts

        async def later() -> Response:
            return Response({tag: [_routed(mount, tag) async for mount in cooperatively(mounts, ROUTED_AT_ONCE)]})

        return later()

    @operation("internal/inspect/request", read=True, sudo=True)
    def inspect_request(self, ctx: RequestContext) -> Response:
        """Show how this request was parsed; its token is shown by its accessor."""
        if not self.provided.diagnostics.introspection:
            raise unsupported_path()
        request = ctx.request
        record = ctx.token_record
        assert record is not None, "this path takes a token"
        shown = {
            "client_token_accessor": record.accessor,
            # `num_uses` is -1 during a token's last use.
            "client_token_remaining_uses": max(0, record.num_uses),
            "connection": {"remote_addr": request.remote_address, "remote_port": request.remote_port},
            "display_name": record.display_name,
            "entity_id": record.entity_id,
            "forwarded_by": request.forwarded_by,
            "id": request.id,
            "mount_point": ctx.mount.path,
            "mount_type": "system",
            "operation": request.operation,
            "path": ctx.location.relative_path,
            "wrap_ttl": request.wrap_ttl_seconds,
        }
        return Response({"data": request.query, "req": shown})

    # With `REJECTING_HEADER`, a request whose header names a namespace is rejected at once. With `is_viewable=False`, the web
    # interface never sends this read just to open a page.
    @operation("raw/{path...}", read=RawRead, sudo=True, works=Works.REJECTING_HEADER)
    @hints(is_viewable=False)
    def read_raw(self, ctx: RequestContext, path: str, body: RawRead) -> Response:
        """Show a record as it is stored, decrypted."""
        records, name = self._located(ctx, path)
        if body.encoding not in _ENCODINGS:
            raise InvalidRequest(f"invalid encoding {body.encoding!r}: use 'base64' or nothing")
        value = records.get(name)
        if value is None:
            raise NotFound
        if body.encoding:
            return Response({"value": base64.b64encode(value).decode()})
        try:
            return Response({"value": value.decode()})
        except UnicodeDecodeError:
            raise InvalidRequest("this record is not UTF-8: read it with encoding=base64") from None

    @operation("raw/{path...}", update=RawWrite, sudo=True, works=Works.REJECTING_HEADER)
    def write_raw(self, ctx: RequestContext, path: str, body: RawWrite) -> Response:
        """Replace a record; a wrong one can make the cluster unusable."""
        records, name = self._located(ctx, path)
        if body.encoding not in _ENCODINGS:
            raise InvalidRequest(f"invalid encoding {body.encoding!r}: use 'base64' or nothing")
        try:
            value = base64.b64decode(body.value, validate=True) if body.encoding else body.value.encode()
        except binascii.Error, ValueError:
            raise InvalidRequest("'value' is no base64") from None
        records.put(name, value)
        _invalidate_caches(ctx, path)
        return Response()

    @operation("raw/{path...}", delete=True, sudo=True, works=Works.REJECTING_HEADER)
    def delete_raw(self, ctx: RequestContext, path: str) -> Response:
        """Delete a record; a wrong one can make the cluster unusable."""
        records, name = self._located(ctx, path)
        records.delete(name)
        _invalidate_caches(ctx, path)
        return Response()

    @operation("raw", list=Page, sudo=True, works=Works.REJECTING_HEADER)
    def list_areas(self, ctx: RequestContext, body: Page) -> Response:
        """List the top-level folders of the storage. All of `sys/raw` needs the setting `raw_storage_endpoint`."""
        del ctx
        if not self.provided.diagnostics.raw_storage:
            raise unsupported_path()
        return list_keys(sorted(f"{area}/" for area in (*AREAS, AREA_LOGICAL)), body)

    @operation("raw/{path...}", list=Page, sudo=True, works=Works.REJECTING_HEADER)
    def list_raw(self, ctx: RequestContext, path: str, body: Page) -> Response | Later:
        """List the names of records in a folder of the storage."""
        if not self.provided.diagnostics.raw_storage:
            raise unsupported_path()
        if path.strip("/") == AREA_LOGICAL:
            return list_keys(sorted(f"{uuid}/" for uuid in ctx.view.router.by_uuid), body)
        records, name = _in_area(ctx, path.strip("/"))
        return list_names(records, name, body)

    def _located(self, ctx: RequestContext, path: str) -> tuple[Records, str]:
        """Return the directory that a path leads to, and the name in it."""
        if not self.provided.diagnostics.raw_storage:
            raise unsupported_path()
        if path in PROTECTED:
            raise InvalidRequest(f"'{path}' is protected: it can neither be read nor changed")
        records, name = _in_area(ctx, path)
        if not name or name.endswith("/"):
            raise InvalidRequest(f"'{path}' is a directory: name a record in it")
        return records, name


def _invalidate_caches(ctx: RequestContext, path: str) -> None:
    """Change the record `GENERATION` after a raw change of an identity.

    The caches of rights and logins do not compare each entity and group, but only that record. So they would miss the change.
    """
    area, _, name = path.partition("/")
    if area == AREA_IDENTITY and name != GENERATION:
        ctx.view.area(area).put(GENERATION, ctx.random(8))


def _in_area(ctx: RequestContext, path: str) -> tuple[Records, str]:
    """Split a path into the storage of its area or mount, and the rest; raise `NotFound` if there is no such storage."""
    area, _, name = path.partition("/")
    if area == AREA_LOGICAL:
        uuid, _, name = name.partition("/")
        if uuid in ctx.view.router.by_uuid:
            return ctx.view.mount_storage(uuid), name
    elif area in AREAS:
        return ctx.view.area(area), name
    raise NotFound


def _routed(mount: Mount, tag: str) -> dict[str, Any]:
    shown: dict[str, Any] = {
        "accessor": mount.accessor,
        "mount_namespace": "",
        "mount_path": mount.table_path,
        "mount_type": mount.type,
        "uuid": mount.uuid,
    }
    if tag in ("root", "storage"):
        shown |= {"storage_prefix": f"{AREA_LOGICAL}/{mount.uuid}/", "tainted": False}
    return shown
