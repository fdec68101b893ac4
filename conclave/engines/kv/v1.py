"""Secrets by path, version 1 of the key/value engine: each path has one value, the complete body of the write.

The body is stored as JSON text (canonical, number literals unchanged) and returned unchanged. A field `ttl` or `lease` tells
readers how long to use it; nothing expires here. Source: Vault's API page "KV secrets engine, version 1".

Unlike in Vault, a write or a deletion can demand that the secret is unchanged since a read (`revisions.py`). The class
attributes of `KvV1` describe the engine to the core; `sdk/engine/base.py` explains each of them.
"""

from functools import partial
from typing import override

import msgspec

from conclave.engines.kv import previews, reports, revisions, search
from conclave.sdk import (
    Context,
    InvalidRequest,
    Later,
    Lease,
    NotFound,
    Page,
    Response,
    Storage,
    list_names,
    operation,
    scan_names,
)
from conclave.sdk.engine.levels import Grantable
from conclave.sdk.engine.previews import Preview
from conclave.sdk.engine.recovery import SecretStore
from conclave.sdk.fields.values import SENT_BYTES_MAX, stored_object
from conclave.sdk.formats import parse_seconds
from conclave.sdk.search import Summary

_LEVELS = {
    "read": {"{path}": "read list scan"},
    "write": {"{path}": "create update"},
    "manage": {"{path}": "delete recover"},
}
"""The levels of `access grant`. Each has the capabilities that it adds to the level before, by the path of a rule."""
_decode_any_number = msgspec.json.Decoder(float_hook=float).decode  # the default rejects 1e999


class KvV1(SecretStore):
    """Unversioned secrets by path."""

    type = "kv"
    importer = "conclave.engines.kv.importing:KvV1Importer"
    grantable = (Grantable("{path...}", _LEVELS, has_folders=True),)
    preparable = frozenset({"write"})
    searchable = search.UNVERSIONED_ONLY
    reported = (reports.UNVERSIONED_ONLY,)

    @override
    def exists(self, ctx: Context, path: str) -> bool | None:
        return bool(path) and not path.endswith("/") and ctx.storage.exists(f"data/{path}")

    @override
    def preview_change(self, ctx: Context, path: str) -> Preview | None:
        return previews.unversioned(ctx, path)

    @override
    def summarize(self, storage: Storage, directory: str, path: str, record: bytes) -> Summary:
        return search.summarize(storage, directory, path, record)

    @override
    def secret_at(self, ctx: Context, name: str) -> bytes | None:
        return ctx.storage.get(f"data/{name}")

    @override
    def recover(self, ctx: Context, name: str, data: bytes, past: Context | None) -> Response:
        ctx.storage.put(f"data/{name}", stored_object(data))
        ctx.emit("kv-v1/write", name)
        return Response()

    # Both flags are for caches. A proxy may keep the response until one of these events. The server may repeat the response
    # to a read without a query, so that response must not depend on the client.
    @operation("{path...}", read=True, invalidated_by=("kv-v1/write", "kv-v1/delete"), is_repeatable=True)
    def read(self, ctx: Context, path: str) -> Response:
        """Read a secret. `?revision=true` adds `conclave_revision`, for DELETE."""
        data = None if not path or path.endswith("/") else ctx.storage.get(f"data/{path}")
        if data is None:
            raise NotFound
        ctx.note_use(reports.UNVERSIONED_ONLY, path)
        if ctx.request.query and revisions.is_wanted(ctx):
            return Response({revisions.FIELD: ctx.storage.revision(f"data/{path}"), "data": msgspec.Raw(data)})
        # No lease is stored. This one, without an id, only carries the response's `lease_duration`.
        ttl_seconds = _ttl_seconds(data, ctx.mount.default_lease_ttl_seconds)
        return Response(msgspec.Raw(data), lease=Lease(lease_id="", duration_seconds=ttl_seconds, renewable=False))

    @operation("{path...}", update=True, body_bytes_max=SENT_BYTES_MAX)
    def write(self, ctx: Context, path: str) -> Response:
        """Create or replace a secret; the body is its value, a JSON object of at most 1 MiB."""
        if not path or path.endswith("/"):
            raise InvalidRequest("cannot write to a path ending in '/'")
        # With `?revision=`, the write fails if the secret exists with another revision.
        if ctx.request.query:
            revisions.check(revisions.expected_by(ctx), partial(ctx.storage.revision, f"data/{path}"))
        ctx.storage.put(f"data/{path}", stored_object(ctx.request.body))
        ctx.emit("kv-v1/write", path)
        return Response()

    @operation("{path...}", delete=True)
    def delete(self, ctx: Context, path: str) -> Response:
        """Remove a secret. With `?revision=` from GET, fail if the secret has changed since."""
        if not path or path.endswith("/"):
            return Response()
        revisions.check(revisions.expected_by(ctx), partial(ctx.storage.revision, f"data/{path}"))
        if ctx.storage.delete(f"data/{path}"):
            ctx.emit("kv-v1/delete", path)
        return Response()

    @operation("{path...}", list=Page)
    def list_names(self, ctx: Context, path: str, body: Page) -> Response | Later:
        """List the names of secrets and folders."""
        return list_names(ctx.storage, f"data/{path}", body)

    @operation("{path...}", scan=Page)
    def scan(self, ctx: Context, path: str, body: Page) -> Response | Later:
        """List the paths of all secrets below a folder."""
        return scan_names(ctx.storage, f"data/{path}", body)


def _ttl_seconds(data: bytes, default: int) -> int:
    """Return the lifetime in the secret's own fields, if there is a valid one. Clients take 0 for "do not read it again"."""
    if b'"ttl"' not in data and b'"lease"' not in data:  # Most secrets have neither field, and need no decoding.
        return default
    fields = _decode_any_number(data)
    value = fields.get("ttl", fields.get("lease", default))
    if value is None:
        return 0
    try:
        return max(0, parse_seconds(value)) if type(value) in (str, int, float) else default
    except ValueError:
        return default
