"""What is known about a cluster, as far as the API tells it to a token.

`status_of` builds a `Status` from the responses that need no token, and `Status.with_details` adds those that need one.
`judging.py` then finds the problems in it. "This node" is the node that has responded.

`formats/typed_json.py` decodes responses into these dataclasses. A field's `metadata` has its name in JSON, if that differs.
"""

import datetime as dt
import json
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final, NamedTuple

from conclave.formats import typed_json
from conclave.status.problems import Problem

JOINING_STORAGES: Final = ("raft", "inmem")
"""The types of storage whose nodes become members by joining, and have votes."""


@dataclass(frozen=True)
class SavedSnapshots:
    """The snapshots of one member."""

    last_downloaded: dt.datetime | None = None
    last_scheduled: dt.datetime | None = None
    interval_seconds: float = field(default=0.0, metadata={"name": "interval"})


@dataclass(frozen=True)
class Condition:
    """A check that fails on a node."""

    name: str
    severity: str
    message: str

    @property
    def is_fault(self) -> bool:
        return self.severity != "warning"


@dataclass(frozen=True)
class Member:
    """One entry of `sys/storage/raft/members`."""

    node_id: str
    api_address: str = ""
    is_leader: bool = field(default=False, metadata={"name": "leader"})
    is_voter: bool = field(default=True, metadata={"name": "voter"})
    is_sealed: bool | None = field(default=False, metadata={"name": "sealed"})
    is_reachable: bool = field(default=True, metadata={"name": "reachable"})
    last_contact_ms: int | None = 0
    lag: int = 0  # in log entries
    is_lagging: bool = field(default=False, metadata={"name": "lagging"})
    version: str = ""
    snapshots: SavedSnapshots = SavedSnapshots()
    conditions: tuple[Condition, ...] = ()
    unhealthy_seconds: float | None = None  # only the active node knows it

    @property
    def state(self) -> str:
        """The most important fact: unreachable, sealed, unhealthy, lagging, leader or standby."""
        if not self.is_reachable:
            return "unreachable"
        if self.is_sealed:
            return "sealed"
        if any(each.is_fault for each in self.conditions):
            return "unhealthy"
        if self.is_lagging:
            return "lagging"
        return "leader" if self.is_leader else "standby"

    @property
    def release(self) -> str:
        return release_of(self.version)


@dataclass(frozen=True)
class Archive:
    """One of the `archives` of `sys/storage/raft/members`."""

    name: str
    state: str
    newest_time: dt.datetime | None = None
    reason: str = ""


@dataclass(frozen=True)
class Replication:
    """The response of `sys/replication/dr/status`; only the mode if the leader does not respond."""

    mode: str = "disabled"
    state: str = ""
    reason: str = ""
    lag_seconds: float | None = None
    known_secondaries: tuple[str, ...] = ()

    @property
    def is_secondary(self) -> bool:
        return self.mode == "secondary"


class Snapshot(NamedTuple):
    saved: dt.datetime
    node_id: str
    is_scheduled: bool


class Requests(NamedTuple):
    """The requests of this node since its start."""

    total: int
    milliseconds: float


@dataclass(frozen=True)
class Status:
    """The state of a cluster.

    Attributes:
        node_id: of this node; empty, as are the members, if the token may not list them.
        has_audit_device: None if that is unknown.
        conditions: of this node.
        has_votes: False on storages other than Raft, where one unsealed node is enough.
        is_migrating: this node waits for the shares of a seal migration, or for its end.
        is_ha: whether the storage allows more than one node.
        has_paused_jobs: whether `pause_jobs` is set, so that this node changes nothing in external systems.
        seal_warnings: problems of an automatic seal.
        address: of this node, for commands.
        failed_devices: the audit devices of this node, or else of the leader, by node id.
        reported: problems that `judging.py` need not find, because they arrive complete: those of the active node's work,
            and of the client's own requests.
        unchecked: what could not be checked, and why.
    """

    has_leader: bool = True
    is_leader: bool = False
    leader_address: str = ""
    applied_index: int = 0
    name: str = ""
    version: str = ""
    is_in_memory: bool = False
    has_votes: bool = True
    is_ha: bool = True
    is_removed: bool = False
    conditions: tuple[Condition, ...] = ()
    seal_warnings: tuple[str, ...] = ()
    node_id: str = ""
    members: tuple[Member, ...] = ()
    archives: tuple[Archive, ...] = ()
    has_audit_device: bool | None = None
    requests: Requests | None = None
    replication: Replication = Replication()
    address: str = ""
    is_initialized: bool = True
    is_sealed: bool = False
    is_migrating: bool = False
    has_automatic_seal: bool = False
    has_paused_jobs: bool = False
    failed_devices: dict[str, list[str]] = field(default_factory=dict)
    reported: tuple[Problem, ...] = ()
    unchecked: str = ""

    def with_details(self, data: Mapping[str, Any]) -> Status:
        """Add the response of `sys/cluster-status`, or that of `sys/storage/raft/members`, which is a part of it."""
        # Decoding gives every missing field its default. So only the fields that `data` has are taken over.
        details = vars(typed_json.decode(json.dumps(data), Status))
        return replace(self, **{name: details[name] for name in data if name in details})

    @property
    def accepts_sessions(self) -> bool:
        """Whether anybody can log in to the web interface. That needs a leader, and is impossible on a DR secondary."""
        return self.has_leader and not self.replication.is_secondary

    @property
    def release(self) -> str:
        return release_of(self.version)

    @property
    def voters(self) -> list[Member]:
        return [member for member in self.members if member.is_voter]

    @property
    def quorum(self) -> int:
        return len(self.voters) // 2 + 1 if self.has_votes else 1

    @property
    def failure_tolerance(self) -> int:
        """How many more voters can fail before the healthy ones are no quorum; as in autopilot."""
        healthy = [voter for voter in self.voters if voter.state in ("leader", "standby")]
        return max(0, len(healthy) - self.quorum)

    @property
    def has_successor(self) -> bool:
        """Whether another member could lead, or the members are unknown."""
        return not self.members or any(voter.state == "standby" for voter in self.voters)

    @property
    def last_snapshot(self) -> Snapshot | None:
        found = []
        for member in self.members:
            saved = member.snapshots
            if saved.last_scheduled is not None:
                found.append(Snapshot(saved.last_scheduled, member.node_id, is_scheduled=True))
            if saved.last_downloaded is not None:
                found.append(Snapshot(saved.last_downloaded, member.node_id, is_scheduled=False))
        return max(found, default=None)  # A `Snapshot` compares by its time first.

    @property
    def snapshot_interval_seconds(self) -> float:
        """The shortest interval of any member's schedule; 0 without one."""
        return min(filter(None, (member.snapshots.interval_seconds for member in self.members)), default=0.0)


def status_of(seal: Mapping[str, Any], health: Mapping[str, Any], leader: Mapping[str, Any]) -> Status:
    """Combine the responses that need no token: `sys/seal-status`, `sys/health` and `sys/leader`."""
    is_leader = leader.get("is_self", not health.get("standby"))
    conditions = typed_json.decode(json.dumps(health.get("conditions", ())), tuple[Condition, ...])
    # The warnings of `sys/seal-status` also repeat what `has_paused_jobs` and `conditions` say.
    repeated = ("pause_jobs ", *(each.message for each in conditions))
    seal_warnings = tuple(each for each in seal.get("warnings") or () if not each.startswith(repeated))
    return Status(
        # The listener may hide the leader's address.
        has_leader=is_leader or bool(leader.get("leader_address") or health.get("ha_connection_healthy")),
        is_leader=is_leader,
        leader_address=leader.get("leader_address", ""),
        applied_index=leader.get("raft_applied_index", 0),
        name=seal.get("cluster_name", ""),
        version=seal.get("version", ""),
        is_in_memory=seal.get("storage_type") == "inmem",
        has_votes=seal.get("storage_type") in JOINING_STORAGES,
        is_ha=leader.get("ha_enabled", True),
        is_removed=bool(seal.get("removed_from_cluster")),
        is_initialized=bool(seal.get("initialized")),
        is_sealed=bool(seal.get("sealed")),
        is_migrating=bool(seal.get("migration")),
        has_automatic_seal=bool(seal.get("recovery_seal")),
        has_paused_jobs=bool(seal.get("pause_jobs")),
        conditions=conditions,
        seal_warnings=seal_warnings,
        replication=Replication(health.get("replication_dr_mode", "unknown")),
    )


def release_of(version: str) -> str:
    """Return the program's own version: "0.2.0" for "2.7.2+conclave.0.2.0"."""
    return version.rpartition("+conclave.")[2]
