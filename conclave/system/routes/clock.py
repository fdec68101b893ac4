"""sys/clock: the cluster's time and the wall clock. Vault has no such paths; see docs/reference/clocks.md.

The cluster's time ignores jumps of the wall clock, so the two can drift apart (`core/state/clock.py`). With a *reset*, an
operator declares that the wall clocks are right, and so accepts their present offset from the cluster's time.

A *step* is a recorded jump forward of the wall clock. Either the machines were paused, or their clocks were wrong. A promoted
secondary cannot tell which of the two its former primary's steps were, so the operator decides that with `primary_paused`.
"""

from dataclasses import dataclass
from typing import Annotated

from msgspec import Meta, Struct

from conclave.core.context.request_context import RequestContext
from conclave.core.local_node import LocalNode
from conclave.core.state.clock import accept_clocks, decide_pause, shift_ns, undecided_ns
from conclave.formats.durations import NANOSECONDS
from conclave.formats.timestamps import rfc3339
from conclave.sdk.engine import Response, Works, operation
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.hints import hints
from conclave.system.replication.primary_time import forget_earlier_ages


class ResetClock(Struct, frozen=True):
    """The body of a reset."""

    revoke_expired: Annotated[
        bool, Meta(description="After the clocks have jumped forward, revoke tokens and leases by the new time.")
    ] = False
    primary_paused: Annotated[
        bool | None,
        Meta(
            description="Set this if a promoted secondary reports that a primary's clock jumped forward: true if the "
            "clocks of all former primaries were right, otherwise false. The decision is final. Without "
            "`revoke_expired`, such a request does not reset this cluster's time."
        ),
    ] = None


@dataclass
class ClockOperations:
    """The clocks' part of `sys/`."""

    node: LocalNode

    @operation("clock", read=True, works=Works.ON_SECONDARY)
    @hints(title="Clocks", is_viewable=True)
    def read_clock(self, ctx: RequestContext) -> Response:
        """Show the time, each member's clock offset, and that of the cluster's time (see docs/reference/clocks.md)."""
        peers = self.node.membership.peers()
        return Response(
            {
                "cluster_offset_seconds": round(shift_ns(ctx.view) / NANOSECONDS),
                "member_offset_seconds": {peer.node_id: peer.clock_offset_seconds for peer in peers},
                "time": rfc3339(ctx.wall_ns),
            }
        )

    @operation("clock/reset", update=ResetClock, sudo=True, works=Works.ON_SECONDARY)
    @hints(title="Reset the cluster's time")
    def reset_clock(self, ctx: RequestContext, body: ResetClock) -> Response:
        """Confirm that the members' clocks are right, so that the cluster's time, which expires leases, follows them."""
        if not self.node.replica.clocks.compare().has_majority:
            raise InvalidRequest("the members' clocks differ; correct them first")
        if body.primary_paused is not None:
            self._decide(ctx, has_paused=body.primary_paused)
        only_decides = body.primary_paused is not None and not body.revoke_expired
        if not only_decides:
            accept_clocks(ctx.view, revokes=body.revoke_expired)
            forget_earlier_ages(ctx.view)
        return Response()

    def _decide(self, ctx: RequestContext, *, has_paused: bool) -> None:
        if self.node.role.is_secondary:
            raise InvalidRequest("primary_paused needs a promotion first; until then, reset the primary's clock")
        if undecided_ns(ctx.view):
            decide_pause(ctx.view, has_paused=has_paused)
        else:
            ctx.warnings.append("no step of a primary was waiting for a decision")
