"""sys/rotate/all: replaces every key, after a leak. `system/keys/` does the work that follows the first entry."""

from dataclasses import dataclass

from conclave.cluster.features import Feature
from conclave.core.context.request_context import RequestContext
from conclave.sdk.engine import Response, operation
from conclave.system.lifecycle import Lifecycle


@dataclass
class FullRotationOperations:
    """The part of `sys/` that replaces all keys."""

    lifecycle: Lifecycle

    @operation("rotate/all", update=True, sudo=True)
    async def rotate_all_keys(self, ctx: RequestContext) -> Response:
        """Start to replace all keys, and to encrypt all records again. Batch tokens and browser sessions end."""
        ctx.require(Feature.KEY_EPOCHS)
        await self.lifecycle.replace_root_key(ctx, is_full=True)
        return Response()
