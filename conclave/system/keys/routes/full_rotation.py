"""sys/rotate/all: replaces every key, after a leak.

The write only commits one log entry, with a new root key and keyring. Background work in `system/keys/` then does the rest,
such as encrypting all records again. The read shows how far that work has come (`system/keys/progress.py`).
"""

from dataclasses import dataclass

from msgspec import to_builtins

from conclave.core.context.request_context import RequestContext
from conclave.sdk.engine import Response, Works, operation
from conclave.sdk.hints import hints
from conclave.system.backup.archiving.service import Archives
from conclave.system.keys.batch import EXPIRY_FIELD, old_keys_expiry
from conclave.system.keys.progress import FIRST, LOGOUTS, effects, read_progress
from conclave.system.lifecycle.node import Lifecycle


@dataclass
class FullRotationOperations:
    """The part of `sys/` that replaces all keys."""

    lifecycle: Lifecycle
    archives: Archives

    # It changes nothing, but only the active node knows the archives and the sealed namespaces.
    @operation("rotate/all", read=True, writes=True, sudo=True, works=Works.ON_SECONDARY)
    @hints(title="Rotation of all keys", is_viewable=True)
    async def read_full_rotation(self, ctx: RequestContext) -> Response:
        """Show the unfinished work of the last rotation of all keys, and the effects of a new one."""
        vault = self.lifecycle.vault
        has_votes = self.lifecycle.node.takes_joins  # true with Raft, and false on an external store
        data = to_builtins(await read_progress(vault, self.archives, has_votes=has_votes))
        data[EXPIRY_FIELD] = old_keys_expiry(vault, vault.reading())
        has_batch_token = ctx.token_record is not None and ctx.token_record.is_batch
        data["effects"] = list(effects(vault, has_votes=has_votes, has_batch_token=has_batch_token))
        return Response(data)

    @operation("rotate/all", update=True, sudo=True)
    @hints(title="Replace all keys", destroys=f"You are signed out. {LOGOUTS} {FIRST}", wipes=True)
    async def rotate_all_keys(self, ctx: RequestContext) -> Response:
        """Start to replace all keys, and to encrypt all records again. Batch tokens and browser sessions end."""
        await self.lifecycle.seal_manager.replace_root_key(ctx, is_full=True)
        return Response()
