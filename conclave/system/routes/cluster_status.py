"""sys/cluster-status: gathers the facts that the package `status` judges.

The *facts* are a dict about members, archives and replication. `verdict_of` derives the faults and notices from them, and
the response has both. Only the active node knows all facts, so a standby asks it. If that fails, the standby shows what it
knows itself.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, Final

from msgspec import json, structs, to_builtins

from conclave.cluster.features import OLDEST_RELEASE
from conclave.cluster.health import Check
from conclave.core.levels import Level
from conclave.core.seal.reencryption import percent_reencrypted
from conclave.sdk.engine import Context, Response, Works, operation
from conclave.sdk.errors import RequestError
from conclave.status.facts import status_of
from conclave.status.judging import verdict_of
from conclave.status.problems import Problem
from conclave.system.backup.archive_settings import read_pairings
from conclave.system.events.reports.service import Reporting
from conclave.system.keys.authority import authority_status
from conclave.system.keys.namespaces import key_statuses
from conclave.system.lifecycle.health.failures import counted_failures, failing_jobs, overdue_secrets
from conclave.system.lifecycle.health.gauges import Gauges
from conclave.system.lifecycle.node import Lifecycle
from conclave.system.lifecycle.upgrade import upgrade_status
from conclave.system.replication.service import Replication
from conclave.system.routes.raft import RaftOperations

LEADER_SECONDS_MAX: Final = 3.0
"""How long a standby waits for the active node's status."""
NO_REPORT: Final = "leases, rotations and other background work: the leader is changing or unhealthy"


@dataclass
class ClusterStatusOperations:
    """The part of `sys/` that says what is wrong."""

    lifecycle: Lifecycle
    replication: Replication
    reporting: Reporting
    gauges: Gauges
    # The web interface generates no page for this route.
    unlisted = ("cluster-status",)

    # The route must work when something is wrong: on a secondary, on a state that is corrupt or being checked, and while all
    # audit devices fail. The addressed node runs the handler (`is_local`), but one without a quorum may redirect the client.
    # A header that names a namespace is rejected.
    @operation(
        "cluster-status",
        read=True,
        is_local=True,
        works=Works.ON_SECONDARY
        | Works.ON_UNCHECKED_STATE
        | Works.WITH_FAILED_AUDIT
        | Works.BY_REDIRECT
        | Works.REJECTING_HEADER,
    )
    async def cluster_status(self, ctx: Context) -> Response:
        """Show the members, backups and replication, and each fault with its cause, a command and a manual page."""
        node = self.lifecycle.vault
        info = self.lifecycle.node
        facts: dict[str, Any] = {}
        if not node.leads:  # Start with the leader's response. On any failure, `facts` stays empty.
            request = structs.replace(ctx.request, wrap_ttl_seconds=0)
            with suppress(TimeoutError, RequestError):
                async with asyncio.timeout(LEADER_SECONDS_MAX):
                    outcome = await node.forwarder.forward(request, retry_here=lambda: node.leads)
                if isinstance(outcome, Response) and outcome.data:
                    facts = json.decode(json.encode(outcome.data))  # It arrives as raw JSON.
                    facts["node_id"] = node.node_id  # instead of the leader's
        # The leader gathers the facts itself, and so does a standby that has got no response.
        facts = facts or await self._facts()
        seal = self.lifecycle.status.seal_status()
        # The health conditions in the seal status are public, so they name no audit device. This response may.
        if failing := node.audit_broker.failing:
            facts["failed_devices"] = {node.node_id: [each.path for each in failing]}
        # `status_of` takes the responses of `sys/seal-status`, `sys/health` and `sys/leader`. Parts of the last two suffice.
        health = {"conditions": seal.get("conditions", ()), "replication_dr_mode": node.role.mode.value}
        status = replace(status_of(seal, health, {"ha_enabled": info.is_ha}), address=info.api_address)
        return Response(facts | verdict_of(status.with_details(facts), node.store.wall_ns() / 1e9))

    async def _facts(self) -> dict[str, Any]:
        """Return the facts that this node knows; only the basic ones unless it is active, and its state is intact."""
        node = self.lifecycle.vault
        archiver = self.replication.archives.archiver
        facts = RaftOperations(self.lifecycle).describe_members(node.reading())
        facts["has_audit_device"] = node.audit_broker.has_devices
        if node.level < Level.ACTIVE or node.health.message(Check.STATE):
            return facts | {"unchecked": NO_REPORT}
        for member in facts["members"]:
            member["unhealthy_seconds"] = int(self.gauges.unhealthy_seconds(member["node_id"]))
        for archive in facts["archives"]:
            if archiver and (writer := archiver.writers.get(archive["name"])):
                archive |= {"state": writer.status.state, "reason": writer.status.pause or writer.status.fault}
        if node.role.is_secondary:
            facts["replication"] = await self.replication.status()
        elif node.role.is_primary:  # Here `replication.status` would wait for the archive's bucket.
            facts["replication"] = {"mode": "primary", "known_secondaries": sorted(read_pairings(node.reading()))}
        return facts | {"reported": to_builtins(await self._reported())}

    async def _reported(self) -> list[Problem]:
        """Return the faults and notices that only the active node can find."""
        node = self.lifecycle.vault
        found = [*counted_failures(node.pipeline.metrics), *_of_upgrade(upgrade_status(node))]
        found += self.gauges.turnover.problems(node.store.monotonic_seconds())
        if not node.role.is_secondary:  # Only its primary can repair these.
            found += [*failing_jobs(node.reading(), node.jobs), *overdue_secrets(self.reporting.overdue)]
        unfinished = [each async for each in self._left_of_full_rotation()]
        if unfinished:
            cause = "; ".join(unfinished)
            found.append(Problem(Check.NEW_KEYS.label, "The rotation of all keys is unfinished", cause))
        return found

    async def _left_of_full_rotation(self) -> AsyncIterator[str]:
        """Yield a phrase for each unfinished part of a *full rotation*, which replaces all keys of the cluster."""
        node = self.lifecycle.vault
        if not node.reading().barrier.keyring.full_term:  # There has never been one.
            return
        percent = percent_reencrypted(node.reading())
        if percent < 100:
            yield f"{percent} % of the records have the new key"
        authority = authority_status(node)  # of the CA that signs the members' certificates
        lacking = authority.awaited or authority.left_behind
        if lacking:
            yield f"members that lack the cluster's new authority: {', '.join(lacking)}"
        pending = [status async for status in key_statuses(node.reading()) if status.is_pending]
        if pending:
            yield f"namespaces that still have an old key: {len(pending)}"


def _of_upgrade(upgrade: dict[str, Any]) -> Iterator[Problem]:
    """Yield the problems in the response of `sys/upgrade`; `lifecycle/upgrade.py` explains its states."""
    for name in upgrade["refused"]:
        cause = "It runs an older version than the cluster, whose upgrade is finished. Upgrade and unseal it."
        yield Problem(Check.OLD_VERSION.label, f"Node {name} is refused", cause, nodes=(name,))
    if upgrade["state"] in ("trial", "held"):
        if upgrade["held"]:
            end = "you finish the upgrade"
        else:
            end = upgrade["finish_time"] or "the primary has finished"
        cause = f"Until {end}, release {OLDEST_RELEASE} can come back, and some features and fixes wait."
        yield Problem(Check.UPGRADE.label, "An upgrade is pending", cause)
