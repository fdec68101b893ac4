"""sys/import: takes the records of a snapshot of Vault or OpenBao from `conclave operator import`.

The body is a stream (`formats/import_stream.py`). `system/importing/` does the work, on the leader.
"""

import asyncio
import importlib
from collections.abc import AsyncIterator
from typing import Final

from conclave.sdk.engine import Context, Engine, Feature, Response, operation
from conclave.sdk.errors import PermissionDenied, Unavailable
from conclave.system.backup.snapshots import Snapshots
from conclave.system.lifecycle import Lifecycle
from conclave.system.routes.snapshots import upload_to_leader

IN_PROGRESS: Final = "another import is in progress"


class ImportOperations(Engine):
    """The import's part of `sys/`; mixed into `System`."""

    type = "system-imports"
    lifecycle: Lifecycle
    snapshots: Snapshots
    _is_importing = False

    @operation("import", update=True, is_local=True, sudo=True)
    async def import_snapshot(self, ctx: Context) -> Response:
        """Import the decrypted records of a snapshot of Vault or OpenBao; with `?dry_run=true`, only report on them."""
        if ctx.token is None or not ctx.token.is_root:
            raise PermissionDenied("an import needs a root token, because it can create root tokens")
        ctx.require(Feature.IMPORT)
        vault, is_dry = self.lifecycle.vault, ctx.request.query.get("dry_run", "false") != "false"

        async def receive(upload: AsyncIterator[bytes]) -> Response:
            imports = await asyncio.to_thread(importlib.import_module, "conclave.system.importing.imports")
            if self._is_importing:
                raise Unavailable(IN_PROGRESS)
            self._is_importing = True
            try:
                return Response(
                    await imports.ImportJob(
                        vault,
                        self.snapshots.spool_directory,
                        allows_audit_creation=self.lifecycle.unsafe_options.audit_creation,
                    ).run(upload, is_dry=is_dry)
                )
            finally:
                self._is_importing = False

        return await upload_to_leader(vault, ctx.request, receive)
