"""sys/replication: the status, and the promotion of a secondary.

Source: Vault's API pages "/sys/replication" and "/sys/replication/dr".
"""

from typing import Annotated

from msgspec import Meta, Struct

from conclave.core.context.request_context import RequestContext
from conclave.sdk.engine import Context, Engine, Response, operation
from conclave.system.replication.service import Replication, position_of


class Promotion(Struct):
    force: Annotated[
        bool, Meta(description="Proceed if the archive cannot be replayed or claimed; its later writes are lost.")
    ] = False


class ReplicationOperations(Engine):
    """The part of `sys/` about the state of replication; mixed into `System`."""

    type = "system-replication"
    replication: Replication

    @operation("replication/status", read=True, writes=True, authenticated=False)
    async def replication_status(self, ctx: Context) -> Response:
        """Show the status of each kind of replication. Performance replication is always disabled."""
        del ctx
        status, disabled = await self.replication.status(), {"mode": "disabled"}
        return Response(status if status == disabled else {"dr": status, "performance": disabled})

    @operation("replication/dr/status", read=True, writes=True, authenticated=False)
    async def read_dr_status(self, ctx: Context) -> Response:
        """Show this cluster's role, its position in the archive, and its lag."""
        del ctx
        return Response(await self.replication.status())

    @operation("replication/dr/secondary/promote", update=Promotion, calls_outside=True)
    async def promote_secondary(self, ctx: RequestContext, body: Promotion) -> Response:
        """Replay the archive to its end, claim it, and start to serve as the primary."""
        progress, warning = await self.replication.promote(is_forced=body.force)
        assert ctx.attempt is not None, "the leader executes writes"
        ctx.attempt.is_concluded = True  # A further step would need the token, which can end with the promotion.
        return Response(position_of(progress), warnings=[str(it) for it in (*ctx.warnings, warning) if it])
