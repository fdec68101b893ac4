"""The records of each token: accessible only with that token, and deleted with it.

They are stored under a hash of the token's accessor; `core/leases/revocation.py` deletes them with the token. Source:
Vault's page "Cubbyhole secrets engine".
"""

from typing import override

import msgspec

from conclave.core.tokens.cubbyholes import cubbyhole_of
from conclave.sdk import Context, InvalidRequest, Later, NotFound, Page, Response, list_names, operation
from conclave.sdk.engine.recovery import SecretStore
from conclave.sdk.fields.values import SENT_BYTES_MAX, stored_object


class Cubbyhole(SecretStore):
    """Secrets that belong to one token."""

    type = "cubbyhole"
    importer = "conclave.engines.cubbyhole.importing:CubbyholeImporter"
    preparable = frozenset({"write"})  # A worker or a standby may run this handler.
    transient_writes = ("*",)  # No write here counts as a change that would stop an approved deletion of the mount.

    @override
    def exists(self, ctx: Context, path: str) -> bool | None:
        return bool(path) and not path.endswith("/") and ctx.storage.exists(_storage_path(ctx, path))

    # With the next two methods, `SecretStore` recovers a secret: it reads it in a snapshot, and writes it to the live mount.

    @override
    def secret_at(self, ctx: Context, name: str) -> bytes | None:
        return ctx.storage.get(_storage_path(ctx, name))

    @override
    def recover(self, ctx: Context, name: str, data: bytes, past: Context | None) -> Response:
        ctx.storage.put(_storage_path(ctx, name), stored_object(data))
        return Response()

    @operation("{path...}", read=True)
    def read(self, ctx: Context, path: str) -> Response:
        """Read a secret of the calling token."""
        data = None if not path or path.endswith("/") else ctx.storage.get(_storage_path(ctx, path))
        if data is None:
            raise NotFound
        return Response(msgspec.Raw(data))

    @operation("{path...}", update=True, body_bytes_max=SENT_BYTES_MAX)
    def write(self, ctx: Context, path: str) -> Response:
        """Create or replace a secret of the calling token; the body is its value, a JSON object."""
        if not path or path.endswith("/"):
            raise InvalidRequest("cannot write to a path ending in '/'")
        ctx.storage.put(_storage_path(ctx, path), stored_object(ctx.request.body))
        return Response()

    @operation("{path...}", delete=True)
    def delete(self, ctx: Context, path: str) -> Response:
        """Remove a secret of the calling token."""
        if path and not path.endswith("/"):
            ctx.storage.delete(_storage_path(ctx, path))
        return Response()

    @operation("{path...}", list=Page)
    def list_names(self, ctx: Context, path: str, body: Page) -> Response | Later:
        """List the names of the calling token's secrets."""
        return list_names(ctx.storage, _storage_path(ctx, path), body)


def _storage_path(ctx: Context, path: str) -> str:
    """Return the storage path of a record of the client's token."""
    if ctx.token is None or not ctx.token.accessor:  # A batch token has no accessor.
        raise InvalidRequest('cubbyhole operations are only supported by "service" type tokens')
    return f"{cubbyhole_of(ctx.token.accessor)}/{path}"
