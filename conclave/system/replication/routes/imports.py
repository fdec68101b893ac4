"""sys/import: takes the records of a snapshot of Vault or OpenBao from `conclave operator import`.

The body is a stream (`formats/import_stream.py`). `system/replication/importing/` does the work, on the leader.
"""

import asyncio
import importlib
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Final

from conclave.core.context.request_context import core_context
from conclave.sdk.engine import Context, Response, Works, operation
from conclave.sdk.errors import InvalidRequest, PermissionDenied, Unavailable
from conclave.system.backup.routes.snapshots import upload_to_leader
from conclave.system.backup.snapshots import Snapshots
from conclave.system.lifecycle.node import Lifecycle
lazy from conclave.system.replication.importing.imports import ImportJob
lazy from conclave.system.replication.importing.marker import read_marker

IN_PROGRESS: Final = "another import is in progress"
NOT_WRAPPED: Final = "the report of an import cannot be wrapped; it contains no secrets"


type _LastJob = ImportJob | None
"""An alias is evaluated lazily. If the field's annotation named `ImportJob` itself, `@dataclass` would trigger its import."""


@dataclass
class ImportOperations:
    """The import's part of `sys/`."""

    lifecycle: Lifecycle
    snapshots: Snapshots
    _import_job: _LastJob = None  # only while an import runs
    unlisted = ("import",)  # The web interface does not offer this path.

    # This changes nothing. But `writes` sends the request to the leader, and only the leader knows the progress.
    @operation("import", read=True, writes=True, sudo=True)
    def import_status(self, ctx: Context) -> Response:
        """Return the progress of the running import, and the report of the completed one."""
        _require_root(ctx)
        phase, done, total = self._import_job.progress() if self._import_job else ("", 0, 0)
        marker = read_marker(core_context(ctx).view)  # the record of a completed import, or None
        return Response({"phase": phase, "done": done, "total": total, "imported": marker and marker.describe()})

    # A streamed body needs `is_local`: the node that has the connection runs this handler. `upload_to_leader` then calls
    # `receive` if this node leads, and otherwise passes the request on.
    @operation("import", update=True, is_local=True, sudo=True, works=Works.BY_REDIRECT)
    async def import_snapshot(self, ctx: Context) -> Response:
        """Import a Vault or OpenBao snapshot that the command line has decrypted; `?dry_run=true` only reports on it."""
        _require_root(ctx)
        if ctx.request.wrap_ttl_seconds:  # wrapping could fail after the import has succeeded
            raise InvalidRequest(NOT_WRAPPED)
        vault = self.lifecycle.vault
        is_dry = ctx.request.query.get("dry_run", "false") != "false"

        async def receive(upload: AsyncIterator[bytes]) -> Response:
            # A thread loads the importer's modules, because the lazy import above would block the event loop.
            imports = await asyncio.to_thread(importlib.import_module, "conclave.system.replication.importing.imports")
            if self._import_job is not None:
                raise Unavailable(IN_PROGRESS)
            directory = self.snapshots.spool_directory
            allows = self.lifecycle.unsafe_options.audit_creation
            job = self._import_job = imports.ImportJob(vault, directory, allows_audit_creation=allows)
            try:
                return Response(await job.run(upload, is_dry=is_dry))
            finally:
                self._import_job = None

        return await upload_to_leader(vault, ctx.request, receive)


def _require_root(ctx: Context) -> None:
    if ctx.token is None or not ctx.token.is_root:
        raise PermissionDenied("an import needs a root token, because it can create root tokens")
