"""Builds a node from a clock, a store, a transport and threads. The server, `conclave.testing` and the simulator all use it.

    state ─▶ overlay ─▶ replicated state ─▶ replica ─▶ core ─▶ lifecycle, services ─▶ sys/

`VaultNode.work` is the table of everything that a node does by itself, by level (`core/levels.py`).
Only this module connects the parts: none of them registers itself with another.

`vault` is the core (`core/node/vault.py`), which serves requests. The core must not import `system`, so it calls the features
through the interface `Services`, which `VaultNode` implements.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, override

from msgspec import Struct, field

from conclave.cluster.errors import ClusterError
from conclave.cluster.replica import ClusterNode, StateMachine
from conclave.cluster.runtime import REAL, NodeRuntime
from conclave.core.audit.broker import AuditDevice
from conclave.core.background.comparison import DIGEST_PREFIX
from conclave.core.context.plans import Plan
from conclave.core.context.request_context import RequestContext
from conclave.core.levels import Level, Work
from conclave.core.login.lockout import Lockouts
from conclave.core.node.namespace_keys import MESSAGE_PREFIX
from conclave.core.node.vault import Services, Vault
from conclave.core.scope import Scope
from conclave.core.state.clock import ClusterClock
from conclave.core.state.state_machine import WHAT_TO_DO_ABOUT_CORRUPTION, ReplicatedState
from conclave.core.state.view import Limits
from conclave.core.threads.pool import NewExecutor, Threads, new_threads
from conclave.formats.network.address_rules import AddressRules
from conclave.sdk.engine import Engine, Request
from conclave.sdk.engine.external_keys import ExternalKey
from conclave.sdk.registry import Registry
from conclave.storage.errors import StorageError
from conclave.storage.snapshot.stream import Pairs
from conclave.storage.state.overlay import Overlay
from conclave.storage.state.store import StateStore
from conclave.system.access.approval_history import trim_approval_history
from conclave.system.access.audit_search import SEARCH_PREFIX
from conclave.system.access.grants.upkeep import keep_grants
from conclave.system.backup.archiving.service import TRIAL_PREFIX, Archives
from conclave.system.backup.lost_writes import notice_lost_writes
from conclave.system.backup.recovery.service import Recovery
from conclave.system.backup.schedule import Schedule, ScheduledSnapshots
from conclave.system.backup.snapshots import Snapshots
from conclave.system.events.reports.service import Reporting
from conclave.system.events.webhooks.service import Webhooks
from conclave.system.keys.authority import follow_authority, replace_authority
from conclave.system.keys.batch import bound_unknown_terms
from conclave.system.keys.members import wrap_member_secrets
from conclave.system.keys.namespace_shares import NamespaceShares, expire_results
from conclave.system.keys.namespaces import NamespaceRotation
from conclave.system.keys.records import follow_ended_terms, reencrypt_records
from conclave.system.lifecycle.clocks.timekeeper import Timekeeper, commit_time, mark_last_time
from conclave.system.lifecycle.declared_audit import DeclaredAudit
from conclave.system.lifecycle.external_keys.hsm import Libraries
from conclave.system.lifecycle.external_keys.service import ExternalKeys
from conclave.system.lifecycle.health.gauges import Gauges
from conclave.system.lifecycle.info import NodeInfo
from conclave.system.lifecycle.node import Lifecycle, UnsafeOptions
from conclave.system.lifecycle.provided import Diagnostics, Provided
from conclave.system.lifecycle.seals.choice import Seals
from conclave.system.lifecycle.unseal.foreign_seal import SEAL_PREFIX, confirm_seal
from conclave.system.lifecycle.upgrade import run_trial
from conclave.system.replication.service import Replication
from conclave.system.routes.whole import System
lazy from conclave.system.access.audit_search.members import serve_search
lazy from conclave.system.backup.archiving.trial import serve_trial

log = logging.getLogger(__name__)

STEP_SECONDS_MAX: Final = 5.0
"""How long a stopping node tries to hand leadership over, and waits for each of its last writes."""
STOP_SECONDS_MAX: Final = 10.0
"""How long any one part may take to stop."""

NewReplica = Callable[[StateMachine, Callable[[int, Pairs], bool]], ClusterNode]
"""Creates a node's part in its cluster, with its log and transport.

Its second argument tells whether encrypted records of the state at a log index are authentic (`VaultNode._is_authentic`).
"""


class NodeOptions(Struct, frozen=True, kw_only=True):
    """The configuration of a node.

    Attributes:
        engines, methods: secrets engines by `Mount.engine_key`, and auth methods by type.
        non_seal_keys: the external keys that, according to the configuration, no seal has ever used.
        directory: has the node's files, and space for uploaded snapshots; None if it keeps everything in memory.
        time_directory: for the file of `lifecycle/clocks/time_file.py`; None if no directory outlasts the process.
        is_paused: the configuration's `pause_jobs`, which keeps jobs away from external systems during a restore drill.
    """

    info: NodeInfo
    engines: Registry[Engine] | Mapping[str, Engine]
    methods: Registry[Engine] | Mapping[str, Engine]
    seals: Seals | None = None
    limits: Limits | None = None
    lockouts: Lockouts = field(default_factory=Lockouts)
    unsafe_options: UnsafeOptions | None = None
    audit_devices: Sequence[AuditDevice] = ()
    snapshot_schedule: Schedule | None = None
    archive_paths: Sequence[Path] = ()
    webhook_rules: AddressRules = field(default_factory=AddressRules)
    pkcs11_libraries: Libraries | None = None
    non_seal_keys: Sequence[str] = ()
    directory: Path | None = None
    time_directory: Path | None = None
    advice_on_corruption: str = WHAT_TO_DO_ABOUT_CORRUPTION
    is_paused: bool = False
    sanitized_config: Mapping[str, Any] = {}
    diagnostics: Diagnostics = Diagnostics()


class Fakes(Struct, frozen=True, kw_only=True):
    """What a test replaces, besides the clock, the store, the transport and the threads.

    Attributes:
        time_ns: the cluster's time, which the test moves in jumps. The node has no timekeeper then.
        omitted: the names of work that does not start.
        core: a subclass of the core.
    """

    time_ns: Callable[[], int] | None = None
    omitted: Collection[str] = ()
    core: type[Vault] = Vault


class VaultNode(Services):
    """One whole node, without its listeners. It is at `Level.CREATED` until `start`."""

    def __init__(
        self,
        options: NodeOptions,
        state: StateStore,
        new_replica: NewReplica,
        *,
        runtime: NodeRuntime = REAL,
        threads: NewExecutor = new_threads,
        fakes: Fakes | None = None,
    ) -> None:
        fakes = fakes or Fakes()
        overlay = Overlay(state)
        clock = ClusterClock(runtime.clock_ns, lambda: overlay.now_ns, lambda: overlay.applied_index)
        self.store = ReplicatedState(
            overlay, wall_clock_ns=fakes.time_ns or clock.now_ns, monotonic_seconds=runtime.monotonic, threads=threads
        )
        self.store.advice_on_corruption = options.advice_on_corruption
        self.replica = new_replica(self.store, self._is_authentic)
        self.store.connect(self.replica)
        vault = self.vault = fakes.core(  # `Vault`, unless a test has replaced it
            options.info.node_id,
            self.store,
            self.replica,
            self,  # as `Services`
            steady_seconds=runtime.clock,
            threads=Threads(threads, runtime.monotonic),
            engines=options.engines,
            methods=options.methods,
            limits=options.limits,
            forbidden_directories=() if options.directory is None else (options.directory.resolve(),),
        )
        vault.jobs.is_paused = options.is_paused
        vault.pipeline.lockouts = options.lockouts
        self.timekeeper = (
            None if fakes.time_ns else Timekeeper(vault, clock, options.time_directory, has_real_clocks=runtime is REAL)
        )
        self.lifecycle = Lifecycle(vault, options.info, options.unsafe_options, options.seals)
        self.declared_audit = DeclaredAudit(vault, vault.audit_broker, options.audit_devices, runtime.random_bytes)
        self.gauges = Gauges(vault, vault.jobs, vault.scrubber, vault.comparison, has_votes=options.info.takes_joins)
        self.snapshots = Snapshots(vault, options.directory, options.seals)
        schedule = options.snapshot_schedule
        self.schedule = ScheduledSnapshots(vault, self.snapshots, schedule) if schedule else None
        self.archives = Archives(vault, self.snapshots, options.archive_paths)
        self.replication = Replication(vault, self.snapshots, self.archives)
        self.recovery = Recovery(vault)
        self.webhooks = Webhooks(vault, vault.jobs, vault.role_gate, options.webhook_rules)
        self.external_keys = ExternalKeys(vault, options.pkcs11_libraries or Libraries({}), options.non_seal_keys)
        self.reporting = Reporting(vault, vault.forwarder, vault.http_rules)
        self.namespace_rotation = NamespaceRotation(vault, self.archives)
        self.namespace_shares = NamespaceShares(vault, self.namespace_rotation)
        self.provided = Provided(options.sanitized_config, options.diagnostics)
        # `System` gives each group of routes the parts that it asks for, by their types. So the order does not matter.
        services = self.snapshots, self.archives, self.replication, self.recovery, self.webhooks, self.reporting
        key_services = self.lifecycle, self.namespace_shares, self.external_keys, vault.namespace_keys
        core = vault.pipeline, vault.jobs, vault.audit_broker, vault.http_rules, vault.event_demand
        self.system = System(vault, self.provided, self.gauges, vault.search_indexes, *services, *key_services, *core)
        vault.pipeline.install_system(self.system)
        self.replica.serve_members(self._serve_member)
        self.replica.set_authority_key(self.lifecycle.authority.key)
        vault.levels.add(work for work in self.work() if work.name not in fakes.omitted)

    def work(self) -> list[Work]:
        """Return the table of work. Within a level, rows start from the top, and end from the bottom.

        A row's function gets a scope when the node reaches the row's level. When a restore or a repair replaces the state,
        the row starts again, unless it has `survives_restore`. The function's own module says what the work is.
        """
        vault = self.vault
        lifecycle = self.lifecycle
        reporting = self.reporting
        keep_time = self.timekeeper.start if self.timekeeper else _nothing
        # `steer` has a row at three levels. It adjusts the cluster's time whenever the node reaches or leaves one of them.
        steer = self.timekeeper.follow_level if self.timekeeper else _nothing
        save_snapshots = self.schedule.start if self.schedule else _nothing
        rotation = lifecycle.root_key_rotation
        seals = lifecycle.seal_manager
        has_votes = lifecycle.node.takes_joins
        wake = vault.background.wake
        return [
            Work(Level.CREATED, "seal records", lifecycle.unsealing.follow_seal_records, survives_restore=True),
            Work(Level.CREATED, "archive settings", self.archives.follow_settings),
            Work(Level.RUNNING, "clocks", keep_time, survives_restore=True),
            Work(Level.RUNNING, "join", lifecycle.joining.resume, survives_restore=True),
            Work(Level.RUNNING, "automatic unsealing", lifecycle.unsealing.unseal_automatically, survives_restore=True),
            Work(Level.RUNNING, "comparison", vault.comparison.start),
            Work(Level.RUNNING, "scheduled snapshots", save_snapshots, survives_restore=True),
            Work(Level.UNSEALED, "keys", vault.hold_keys, survives_restore=True),
            Work(Level.UNSEALED, "caches of the state", vault.open_state),
            Work(Level.UNSEALED, "rules", vault.rules.follow),
            Work(Level.UNSEALED, "role", vault.role_gate.follow_role),
            Work(Level.UNSEALED, "namespace keys", vault.namespace_keys.follow),
            Work(Level.UNSEALED, "scrubber", vault.scrubber.start),
            Work(Level.UNSEALED, "time of an unsealed node", steer, survives_restore=True),
            Work(Level.UNSEALED, "autopilot rules", lifecycle.autopilot.follow_rules),
            Work(Level.UNSEALED, "certificate", lambda scope: follow_authority(vault, scope)),
            Work(Level.UNSEALED, "read times", reporting.record_reads, survives_restore=True),
            Work(Level.UNSEALED, "upgrade check", reporting.check_upgrade, survives_restore=True),
            Work(
                Level.UNSEALED, "audit blocks of a standby", self.declared_audit.compare_restored, survives_restore=True
            ),
            Work(Level.UNSEALED, "announcement", lifecycle.unsealing.announce_unsealed, survives_restore=True),
            Work(Level.LEADING, "time of a leader", steer, survives_restore=True),
            Work(Level.LEADING, "proposed keyring", rotation.drop_proposed_keyring, survives_restore=True),
            Work(Level.ACTIVE, "active time", vault.note_activity, survives_restore=True),
            Work(Level.ACTIVE, "upgrade", lambda scope: run_trial(vault, scope), survives_restore=True),
            Work(Level.ACTIVE, "ceremonies", lifecycle.ceremonies.hold),
            Work(Level.ACTIVE, "ceremonies of namespaces", self.namespace_shares.hold_ceremonies),
            Work(Level.ACTIVE, "lost writes", lambda it: notice_lost_writes(vault, it, wake), survives_restore=True),
            Work(Level.ACTIVE, "claims", vault.role_gate.watch_claims, survives_restore=True),
            Work(Level.ACTIVE, "gap in time", steer, survives_restore=True),
            Work(Level.ACTIVE, "missing namespace keys", lambda _: vault.namespace_keys.fetch()),
            Work(Level.ACTIVE, "staged records", vault.staged_records.drop),
            Work(Level.ACTIVE, "member secrets", lambda scope: wrap_member_secrets(vault, scope)),
            Work(Level.ACTIVE, "authority", lifecycle.authority.keep, survives_restore=True),
            Work(Level.ACTIVE, "new authority", lambda scope: replace_authority(vault, scope, has_votes=has_votes)),
            Work(Level.ACTIVE, "seal", seals.keep_up, survives_restore=True),
            Work(Level.ACTIVE, "archives", self.archives.write, survives_restore=True),
            Work(Level.ACTIVE, "replication", self.replication.start, survives_restore=True),
            Work(Level.ACTIVE, "ended key terms", lambda scope: follow_ended_terms(vault, self.archives, scope)),
            Work(Level.ACTIVE, "findings", reporting.count_findings),
            Work(Level.ACTIVE, "gauges", self.gauges.start, survives_restore=True),
            Work(Level.JOBS, "past dates", lambda _: self.timekeeper.note_offset() if self.timekeeper else None),
            Work(Level.JOBS, "failed logins", vault.forget_failed_logins),
            Work(Level.JOBS, "bounds of batch tokens", lambda scope: bound_unknown_terms(vault, scope)),
            Work(Level.JOBS, "audit blocks", self.declared_audit.start),
            Work(Level.JOBS, "cleanup", vault.background.start),
            Work(Level.JOBS, "jobs of engines", vault.jobs.start),
            Work(Level.JOBS, "new keys of namespaces", self.namespace_rotation.replace_keys),
            Work(Level.JOBS, "values of namespaces", self.namespace_rotation.encrypt_again),
            Work(Level.JOBS, "rekey results of namespaces", lambda scope: expire_results(vault, scope)),
            Work(Level.JOBS, "seal check", lambda _: seals.housekeeping.wake(), survives_restore=True),
            Work(Level.JOBS, "old records", lambda scope: reencrypt_records(vault, self.archives, scope)),
            Work(Level.JOBS, "loaded snapshots", self.recovery.start),
            Work(Level.JOBS, "history of approvals", lambda scope: trim_approval_history(vault, scope)),
            Work(Level.JOBS, "grants", lambda scope: keep_grants(vault, scope)),
            Work(Level.JOBS, "webhooks", self.webhooks.start),
            Work(Level.JOBS, "tokens of external keys", self.external_keys.renew_tokens),
        ]

    # -- starting and stopping --

    async def start(self, check: Callable[[], None] = lambda: None) -> None:
        """Replay the log, and take part in the cluster. `check` can reject the data before the node may unseal itself.

        Raises:
            OSError, ValueError, StorageError, ClusterError: an address is in use, or the data is corrupt. Call `stop`.
        """
        if self.schedule is not None:
            self.schedule.create_directory()
        self.store.start()
        await self.replica.start()
        check()
        self.lifecycle.status.announce()
        self.vault.start()

    async def prepare_hand_over(self) -> None:
        """Begin a stop. If no other node takes over, this is the last chance to write."""
        if self.vault.leads:
            await bounded("storing read times", self.reporting.flush())
        await bounded("storing the time", mark_last_time(self.vault))
        await bounded("archiving the last writes", self.archives.flush())

    async def hand_over(self) -> None:
        """Let another node lead, while this one still serves."""
        if self.vault.leads:
            await bounded("handing leadership over", self.replica.step_down())

    async def stop(self) -> None:
        """Stop every part, each within its time limit, after the last request of a client."""
        await bounded("storing read times", self.reporting.flush())
        await bounded("archiving the last writes", self.archives.flush())
        await bounded("the core", self.vault.stop(), STOP_SECONDS_MAX)
        await bounded("the archives", self.archives.stop(), STOP_SECONDS_MAX)
        await bounded("the node", self.replica.stop(hand_over=False), STOP_SECONDS_MAX)
        await bounded("the store", self.store.stop(), STOP_SECONDS_MAX)

    # -- for the replica --

    def _is_authentic(self, index: int, records: Pairs) -> bool:
        return self.vault.scrubber.is_authentic(index, records)

    async def _serve_member(self, body: bytes, requester: str) -> bytes:
        """Pass another member's RPC to the feature that its prefix names. The rotation of the root key gets all others."""
        if body.startswith(MESSAGE_PREFIX):
            return await self.vault.namespace_keys.serve(body)
        if body.startswith(DIGEST_PREFIX):
            return await self.vault.comparison.serve(body)
        if body.startswith(TRIAL_PREFIX):
            return await serve_trial(self.vault, self.archives.allowed_paths, body)
        if body.startswith(SEARCH_PREFIX):
            return await serve_search(self.vault, body)
        if body.startswith(SEAL_PREFIX):
            return await confirm_seal(self.lifecycle.seals, body)
        return await self.lifecycle.root_key_rotation.serve(body, requester)

    # -- for the core (Services) --

    @override
    def external_key(self, context: RequestContext, reference: str, *, is_anonymous: bool) -> ExternalKey:
        return self.external_keys.key(context, reference, is_anonymous=is_anonymous)

    @override
    async def flush_archives(self) -> None:
        await self.archives.flush()

    @override
    async def check_for_claim(self) -> None:
        await self.archives.check_for_claim()

    @override
    def plan_for_snapshot(self, plan: Plan, request: Request) -> Plan:
        return self.recovery.plan(plan, request)

    @override
    def fetch_root_key(self) -> None:
        self.lifecycle.root_key_rotation.follow()

    @override
    async def commit_time(self, message: bytes) -> bool:
        return await commit_time(self.vault)

    @override
    async def commit_uses(self, message: bytes) -> bool:
        return await self.reporting.store(message)


def _nothing(_scope: Scope) -> None:
    """Stand for work that this node is not configured for."""


async def bounded(what: str, work: Awaitable[object], seconds_max: float = STEP_SECONDS_MAX) -> None:
    """Wait for one step of stopping; one that hangs or fails must not block the later steps."""
    try:
        await asyncio.wait_for(work, seconds_max)
    except TimeoutError:
        log.warning("did not stop in time", extra={"part": what, "seconds_max": seconds_max})
    except (OSError, StorageError, ClusterError) as error:
        log.warning("did not stop cleanly", extra={"part": what, "reason": str(error)})
    except Exception:
        log.exception("did not stop cleanly", extra={"part": what})
