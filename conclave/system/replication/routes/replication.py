"""sys/replication: the status, and the promotion of a secondary.

The primary cluster writes its log to an *archive*, a bucket or directory, and a DR secondary replays the log from there.
`system/replication/service.py` does the work; this file has only the routes.

Source: Vault's API pages "/sys/replication" and "/sys/replication/dr".
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Annotated, Any, Final

from msgspec import Meta, Struct

from conclave.core.context.request_context import RequestContext
from conclave.core.request.authorization import NeedsLeader
from conclave.core.state.role import Mode
from conclave.sdk.engine import Later, Response, Works, operation
from conclave.system.replication.service import Replication, position_of
lazy from conclave.system.backup.setbacks.risks import find_risks

MAYBE_LOST: Final = (
    "Writes after {time} may be lost. Tokens, certificates, passwords and one-time credentials that "
    "were revoked, changed or used since then work again. So do replaced keys: repeat each later "
    "`operator rotate -all`, `operator rotate -revoke-batch-tokens`, and change of a namespace's key shares."
)


class Promotion(Struct):
    force: Annotated[
        bool,
        Meta(
            description="Proceed even if the archive is unreachable, which loses the writes not yet replayed; or if a "
            "clock difference to the primary would revoke tokens and leases early."
        ),
    ] = False
    ignore_claim: Annotated[
        bool,
        Meta(
            description="Proceed without the writes of another promoted cluster. Use it only if that cluster is lost."
        ),
    ] = False


@dataclass
class ReplicationOperations:
    """The part of `sys/` about the state of replication."""

    replication: Replication

    @operation("replication/status", read=True, authenticated=False, works=Works.ON_SECONDARY | Works.WITHOUT_AUDIT)
    def replication_status(self, ctx: RequestContext) -> Response | Later:
        """Show the status of each kind of replication. Performance replication is always disabled."""
        return self._status(ctx, lambda status: {"dr": status, "performance": {"mode": "disabled"}})

    @operation("replication/dr/status", read=True, authenticated=False, works=Works.ON_SECONDARY | Works.WITHOUT_AUDIT)
    def read_dr_status(self, ctx: RequestContext) -> Response | Later:
        """Show this cluster's role, its position in the archive, and its lag."""
        return self._status(ctx, shape=dict)  # the status as it is

    def _status(self, ctx: RequestContext, shape: Callable[[dict[str, Any]], dict[str, Any]]) -> Response | Later:
        """Respond with the status, which `shape` turns into the response's data.

        Without replication, any node responds. With it, only the active node knows the archive.
        """
        if self.replication.vault.role.mode is Mode.DISABLED:
            return Response({"mode": "disabled"})
        if ctx.attempt is None:  # The request runs as a read. `NeedsLeader` has it run again as a write, on the leader.
            raise NeedsLeader

        async def later() -> Response:
            return Response(shape(await self.replication.status()))

        return later()

    @operation("replication/dr/secondary/promote", update=Promotion, calls_outside=True, works=Works.ON_SECONDARY)
    async def promote_secondary(self, ctx: RequestContext, body: Promotion) -> Response:
        """Replay the archive to its end, become its only writer, and start to serve as the primary."""
        progress, warnings = await self.replication.promote(is_forced=body.force, ignores_claim=body.ignore_claim)
        assert ctx.attempt is not None, "the leader executes writes"
        # A coroutine usually ends with a last step, which checks the token again. The promotion can make that token invalid,
        # so the last step is marked as done.
        ctx.attempt.is_concluded = True
        data = position_of(progress)
        # `is_final` means that the old primary was demoted and its last write is replayed, so nothing is lost.
        risks = await find_risks(self.replication.vault, is_lossless=progress.is_final)
        lost = ""
        if not progress.is_final:
            lost = MAYBE_LOST.format(time=data["last_remote_time"] or "this cluster's demotion")
        return Response(
            data | {"writes_may_be_lost": not progress.is_final, "at_risk": risks.describe()["setbacks"]},
            warnings=[str(it) for it in (*ctx.warnings, *warnings, lost, *risks.warnings()) if it],
        )
