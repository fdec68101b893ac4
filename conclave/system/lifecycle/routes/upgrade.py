"""sys/upgrade: the trial period of an upgrade. Vault has no such paths; see docs/guides/operate/upgrades.md.

The nodes can return to the old release as long as the *cluster version* is below this program's `PROTOCOL`. Raising it
*finishes* the upgrade. That happens by itself at the end of the trial, unless an operator has set a *hold*.
`system/lifecycle/upgrade.py` has these rules.
"""

from dataclasses import dataclass

from conclave.cluster.features import PROTOCOL
from conclave.cluster.membership.roster import RUNNING_CONTACT_SECONDS_MAX
from conclave.core.context.request_context import RequestContext, core_context
from conclave.core.local_node import LocalNode
from conclave.sdk.engine import Response, Works, operation
from conclave.sdk.errors import InvalidRequest, Unavailable
from conclave.sdk.hints import hints
from conclave.system.lifecycle.upgrade import obstacles, set_hold, upgrade_status


@dataclass
class UpgradeOperations:
    """The upgrade's part of `sys/`."""

    node: LocalNode

    @operation("upgrade", read=True, works=Works.ON_SECONDARY)
    @hints(title="Upgrade", is_viewable=True)
    def read_upgrade(self, ctx: RequestContext) -> Response:
        """Show whether an upgrade can still be rolled back, and until when."""
        del ctx
        return Response(upgrade_status(self.node))

    @operation("upgrade/hold", update=True, sudo=True, works=Works.ON_SECONDARY)
    @hints(title="Hold the upgrade")
    def hold_upgrade(self, ctx: RequestContext) -> Response:
        """Keep a rollback possible until `sys/upgrade/finish`. Between upgrades, this applies to the next one."""
        if self.node.membership.cluster_version() >= PROTOCOL:
            ctx.warn("earlier releases cannot come back any more; this holds the next upgrade")
        set_hold(self.node, ctx.view, is_held=True)
        return Response()

    @operation("upgrade/finish", update=True, sudo=True, works=Works.ON_SECONDARY)
    @hints(title="Finish the upgrade", destroys="The old release cannot come back afterwards.")
    async def finish_upgrade(self, ctx: RequestContext) -> Response:
        """Make the upgrade final, even after `sys/upgrade/hold`. A rollback is impossible afterwards."""
        node = self.node
        membership = self.node.membership
        if membership.cluster_version() >= PROTOCOL:  # No upgrade is on trial, so only a hold can remain.
            # The members can still be mixed: others then run a newer release, which this node does not have yet.
            if upgrade_status(node)["state"] == "mixed":
                raise InvalidRequest(f"the upgrade cannot finish: {node.node_id} runs an older version")
            await ctx.atomically(lambda step: set_hold(node, core_context(step).view, is_held=False))
            return Response()
        if found := obstacles(node):
            reasons = "; ".join(f"{node_id} {reason}" for node_id, reason in found.items())
            raise InvalidRequest(f"the upgrade cannot finish: {reasons}")
        await membership.finish_upgrade()
        if membership.cluster_version() < PROTOCOL:
            silent_ids = [
                peer.node_id
                for peer in membership.peers()
                if (peer.last_contact_seconds or 0) > RUNNING_CONTACT_SECONDS_MAX
            ]
            names = ", ".join(silent_ids) or "a member"
            raise Unavailable(f"the upgrade cannot finish: no response from {names}")
        return Response()
