"""sys/health, leader, host-info, config/state/sanitized: the state of this node.

`health` works in every state of the node, and responds without the usual envelope around `data`. A node's *condition* is one
word, such as "active" or "sealed" (`Status.condition`). Each has a status code, which a query parameter can replace, so that
a load balancer can decide which nodes count as healthy. The response's list `conditions` is something else: the current
findings of the node's health checks, such as a wrong clock.

JSON and codes recorded from a real server; source: Vault's API pages "sys/health" and "sys/host-info".
"""

import os
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated, Any, Final
lazy import platform

from msgspec import Meta, Struct

from conclave.cluster.health import Check
from conclave.formats.durations import NANOSECONDS
from conclave.formats.timestamps import rfc3339
from conclave.sdk.auth.provider_health import ProviderHealth
from conclave.sdk.engine import Context, Response, Works, operation
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.marks import sent_as
from conclave.sdk.hints import hints
from conclave.system.lifecycle.node import Lifecycle
from conclave.system.lifecycle.provided import Provided
from conclave.system.lifecycle.routes.redaction import redacted

_NEVER: Final = "0001-01-01T00:00:00Z"
"""Go's zero time, which Vault's standbys show."""
_KIBIBYTE: Final = 1024
_MEMORY_NAMES: Final = {"total": "MemTotal", "free": "MemFree", "available": "MemAvailable", "cached": "Cached"}
CODE_MIN: Final = 200
"""After a 1xx code, the client would wait for the final response."""
CODE_MAX: Final = 599

_TRUE: Final = frozenset({"", "1", "t", "T", "true", "TRUE", "True"})
"""The values that turn a parameter on. The empty one is that of a bare `?standbyok`."""


class _Code(Struct, frozen=True):
    default: int
    parameter: str  # the query parameter that replaces it
    is_standby: bool = False  # standbyok and perfstandbyok change its code to 200


_CODES: Final = {
    "active": _Code(200, "activecode"),
    "standby": _Code(429, "standbycode", is_standby=True),
    "secondary": _Code(472, "drsecondarycode"),  # instead of "active" and "standby"
    "sealed": _Code(503, "sealedcode"),
    "uninitialized": _Code(501, "uninitcode"),
    "removed": _Code(530, "removedcode"),
    "unhealthy": _Code(474, "haunhealthycode"),
    "unavailable": _Code(503, "haunhealthycode"),  # The node's external store is unavailable.
}
_SERVING: Final = ("active", "standby")
_OWN_FAULTS: Final = (Check.LOG, Check.STATE)
"""The only faults that fail a liveness probe, the check after whose failure an orchestrator restarts the node.

Other faults, such as a lost quorum, can hit all nodes at once. A restart seals a node, so that would seal the whole cluster.
"""


_BOOLEAN: Final = sent_as("boolean")
_STATUS: Final = sent_as("integer")


class HealthParameters(Struct):
    """The status codes for each state."""

    standbyok: Annotated[str, Meta(description="Return 200 on a standby."), _BOOLEAN] = ""
    perfstandbyok: Annotated[str, Meta(description="Another name of `standbyok`."), _BOOLEAN] = ""
    activecode: Annotated[str, Meta(description="Status of the active node; `200` by default."), _STATUS] = ""
    standbycode: Annotated[str, Meta(description="Status of a standby; `429` by default."), _STATUS] = ""
    drsecondarycode: Annotated[str, Meta(description="Status on a DR secondary; `472` by default."), _STATUS] = ""
    performancestandbycode: Annotated[
        str, Meta(description="Has no effect: there are no performance standbys."), _STATUS
    ] = ""
    sealedcode: Annotated[str, Meta(description="Status of a sealed node; `503` by default."), _STATUS] = ""
    uninitcode: Annotated[str, Meta(description="Status of an uninitialized node; `501` by default."), _STATUS] = ""
    removedcode: Annotated[str, Meta(description="Status of a removed member; `530` by default."), _STATUS] = ""
    haunhealthycode: Annotated[
        str,
        Meta(description="Status of an unhealthy node; `474` by default, or 503 if its external store is unavailable."),
        _STATUS,
    ] = ""


@dataclass
class HealthOperations:
    """The part of `sys/` for this node."""

    lifecycle: Lifecycle
    provided: Provided

    @operation(
        "health",
        read=HealthParameters,
        authenticated=False,
        while_sealed=True,
        # It is never rejected for overload. A request whose header names a namespace is rejected.
        works=Works.UNDER_OVERLOAD | Works.REJECTING_HEADER,
    )
    def health(self, ctx: Context, body: HealthParameters) -> Response:
        """Show the health of this node. The fields choose its HTTP status, from 200 to 599."""
        del body  # It only declares the parameters. They are read from the query, where an empty one differs from none.
        lifecycle = self.lifecycle
        info = lifecycle.status.cluster_info_if_intact()
        condition = lifecycle.status.condition
        role = lifecycle.vault.role
        is_serving = condition in _SERVING
        status = status_of(self._judged(condition, ctx.request.query), ctx.request.query)
        has_cluster = is_serving and lifecycle.vault.replica.leader is not None
        data: dict[str, Any] = {
            "initialized": lifecycle.founding.is_initialized,
            "sealed": lifecycle.vault.is_sealed,
            "standby": condition == "unavailable" or not lifecycle.vault.leads,
            "performance_standby": False,
            "replication_performance_mode": "disabled" if has_cluster else "unknown",
            # `role.archive` names the archive through which this cluster replicates, if it does.
            "replication_dr_mode": role.mode.value if has_cluster or role.archive else "unknown",
            "server_time_utc": ctx.wall_ns // NANOSECONDS,
            "version": lifecycle.node.health_version or lifecycle.node.version,
            "enterprise": False,
            "clock_skew_ms": int(lifecycle.vault.replica.clocks.compare().offset_ns / 1e6),
            # Vault measures these between clusters and on performance standbys; without those, it reports 0, too.
            "echo_duration_ms": 0,
            "replication_primary_canary_age_ms": 0,
            "removed_from_cluster": condition == "removed",
        }
        # Only the external store knows whether the cluster is initialized.
        if condition == "unavailable" and not lifecycle.founding.is_initialized:
            del data["initialized"]
        if condition in ("standby", "unhealthy") and data["standby"]:
            data |= self._contact_with_leader()
        if info is not None:
            data |= {"cluster_name": info.name, "cluster_id": info.id}
        if lifecycle.status.fault:
            data["fault"] = lifecycle.status.fault
        if conditions := lifecycle.vault.health.conditions:
            data["conditions"] = [each.document() for each in conditions]
        # This path needs no token, so it names types of auth methods, and neither mounts nor addresses.
        unhealthy = {each.method for each in lifecycle.vault.jobs.resources(ProviderHealth) if not each.is_healthy}
        if unhealthy:
            data["unhealthy_login_providers"] = sorted(unhealthy)
        # `redacted` hides the fields that the listener's `redact_…` options select, unless the client has a valid token.
        return Response(redacted(data, ctx.request, lifecycle.vault), is_bare=True, status=status)

    def _judged(self, condition: str, query: Mapping[str, str]) -> str:
        """Return the key of `_CODES` for a condition."""
        # The key is the condition itself, with these exceptions. The first that applies counts.
        #
        #   condition         liveness probe    if                                 key
        #   unhealthy         yes               it has none of `_OWN_FAULTS`       as for an active node or a standby
        #   active, standby   no                the cluster is stopped             unhealthy
        #   active, standby   either            the cluster is a secondary         secondary
        vault = self.lifecycle.vault
        if condition == "unhealthy" and _is_liveness_probe(query):
            has_own_fault = any(vault.health.message(check) for check in _OWN_FAULTS)
            if not has_own_fault:
                condition = "active" if vault.leads else "standby"
        if condition not in _SERVING:
            return condition
        # The gate is *stopped* while the cluster rejects requests, because its archive has writes that its state lacks.
        if vault.store.gate.is_stopped and not _is_liveness_probe(query):
            return "unhealthy"
        if vault.role.is_secondary:
            return "secondary"
        return condition

    def _contact_with_leader(self) -> dict[str, Any]:
        leader = self.lifecycle.vault.replica.leader
        is_cut_off = leader is None or self.lifecycle.vault.health.message(Check.LEADER_CONNECTION)
        contact: dict[str, Any] = {"ha_connection_healthy": not is_cut_off}
        if leader is not None and leader.last_contact_seconds is not None:
            contact["last_request_forwarding_heartbeat_ms"] = round(leader.last_contact_seconds * 1000)
        return contact

    @operation(
        "leader",
        read=True,
        authenticated=False,
        is_local=True,
        # The namespace header is ignored, because commands such as `status` read this path from any namespace.
        works=Works.ON_SECONDARY | Works.ON_UNCHECKED_STATE | Works.UNDER_OVERLOAD | Works.IGNORING_HEADER,
    )
    def leader(self, ctx: Context) -> Response:
        """Show the active node."""
        vault = self.lifecycle.vault
        leader = vault.replica.leader
        applied_index, _applied_term = vault.store.applied
        data = {
            "ha_enabled": self.lifecycle.node.is_ha,
            "is_self": vault.leads,
            "active_time": rfc3339(vault.active_time_ns) if vault.active_time_ns else _NEVER,
            "leader_address": leader.api_address if leader else "",
            "leader_cluster_address": f"https://{leader.cluster_address}" if leader else "",
            "performance_standby": False,
            "performance_standby_last_remote_wal": 0,
            "raft_committed_index": vault.membership.committed_index,
            "raft_applied_index": applied_index,
        }
        return Response(redacted(data, ctx.request, vault), is_bare=True)

    @operation("host-info", read=True, is_local=True, works=Works.ON_SECONDARY | Works.ON_UNCHECKED_STATE)
    @hints(is_viewable=True)
    def host_info(self, ctx: Context) -> Response:
        """Describe the machine that this node runs on."""
        return Response(
            {
                "timestamp": rfc3339(ctx.wall_ns),
                "cpu": [{"cpu": number, "cores": 1} for number in range(os.cpu_count() or 1)],
                "cpu_times": _cpu_times(),
                "disk": [_disk("/")],
                "host": {
                    "hostname": platform.node(),
                    "os": platform.system().lower(),
                    "kernelVersion": platform.release(),
                    "kernelArch": platform.machine(),
                },
                "memory": _memory(),
            }
        )

    @operation("config/state/sanitized", read=True, is_local=True, works=Works.ON_SECONDARY | Works.ON_UNCHECKED_STATE)
    @hints(title="Configuration of this node", is_viewable=True)
    def sanitized(self, ctx: Context) -> Response:
        """Return this node's configuration without secrets."""
        del ctx
        return Response(dict(self.provided.sanitized_config))


def status_of(condition: str, query: Mapping[str, str]) -> int:
    """Return the HTTP status for a node's condition (`Status.condition`) and this query.

    Raises:
        InvalidRequest: the query contains something that is not a final HTTP status.
    """
    code = _CODES[condition]
    if code.parameter in query:
        return _status(query[code.parameter])
    if code.is_standby and any(query.get(name, "false") in _TRUE for name in ("standbyok", "perfstandbyok")):
        return 200
    return code.default


def _is_liveness_probe(query: Mapping[str, str]) -> bool:
    """Tell whether a query accepts even a sealed and an uninitialised node, and names no code for an unhealthy one."""
    # A readiness probe or a load balancer wants a sealed node to fail, so such a query only asks whether the node is alive.
    codes = (query.get(name, "") for name in ("sealedcode", "uninitcode"))
    return "haunhealthycode" not in query and all(code.startswith(("2", "3")) for code in codes)


def _status(text: str) -> int:
    has_three_digits = text.isascii() and text.isdigit() and len(text) == 3
    if not (has_three_digits and CODE_MIN <= int(text) <= CODE_MAX):
        raise InvalidRequest(f"a health code must be a number from {CODE_MIN} to {CODE_MAX}")
    return int(text)


def _cpu_times() -> list[dict[str, Any]]:
    times = os.times()
    return [{"cpu": "process", "user": times.user, "system": times.system}]


def _disk(path: str) -> dict[str, Any]:
    found = os.statvfs(path)
    total = found.f_blocks * found.f_frsize
    free = found.f_bavail * found.f_frsize
    return {"path": path, "total": total, "free": free, "used": total - found.f_bfree * found.f_frsize}


def _memory() -> dict[str, int]:
    """Return the machine's memory in bytes, according to Linux; empty on other operating systems."""
    try:
        with open("/proc/meminfo", encoding="ascii") as file:  # noqa: PTH123  (a kernel file, 50 lines, never slow)
            lines = dict(line.split(":", 1) for line in file)
    except OSError:
        return {}
    return {ours: int(lines[name].split()[0]) * _KIBIBYTE for ours, name in _MEMORY_NAMES.items() if name in lines}
