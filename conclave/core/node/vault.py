"""The core of one node: creates its parts, and turns each change of its keys, term, state or role into a level.

`core/levels.py` has the levels, and `system/assembly.py` their work. Requests enter at `dispatch.py`.
`system/lifecycle` has init, unseal and join.

Two *gates* have a say in the level. `store.gate` says whether this node's state is usable: checked, not corrupt, and not
known to differ from another member's (`core/state/gate.py`). `role_gate` says whether the cluster's role in replication
allows jobs (`role_gate.py`). For that, a primary searches its archive for a *claim*: the note that a secondary was promoted
in its place.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, Protocol, override

from conclave.cluster.errors import ClusterError, NotLeader
from conclave.cluster.replica import ClusterNode, Membership, NodeState, Peers, Replica, StateCheck
from conclave.core.audit.broker import AuditBroker
from conclave.core.background.comparison import Comparison
from conclave.core.background.job_runner import JobRunner
from conclave.core.background.scheduler import Background
from conclave.core.background.scrubber import Scrubber
from conclave.core.background.staged_records import StagedRecords
from conclave.core.context.plans import Plan
from conclave.core.context.request_context import WRITE_IN_READ, WRITE_OUTSIDE_STEP
from conclave.core.core_node import CoreNode
from conclave.core.levels import Level, Levels, Work, level_of
from conclave.core.local_node import REMOVED, VAULT_IS_SEALED, Event
from conclave.core.node.dispatch import Dispatcher
from conclave.core.node.event_demand import EventDemand
from conclave.core.node.execution import Execution, KeyHolders
from conclave.core.node.forwarding import Forwarder, RpcKind, unavailable
from conclave.core.node.namespace_keys import NamespaceKeys
from conclave.core.node.role_gate import RoleGate
from conclave.core.node.rules import Rules
from conclave.core.node.runner import Runner
from conclave.core.node.uploads import Uploads
from conclave.core.node.validation import Validation
from conclave.core.node.writes import Writes
from conclave.core.quotas.rate_limits import RateLimiter
from conclave.core.request.observer import Observer
from conclave.core.request.outcomes import LOST_IN_THE_MIDST
from conclave.core.request.pacing import Pacer
from conclave.core.request.pipeline import Pipeline
from conclave.core.scope import Scope
from conclave.core.seal.keys import Keys
from conclave.core.search.indexes import Indexes
from conclave.core.slices import Slices
from conclave.core.state.gate import CORRUPT
from conclave.core.state.http_settings import TRACE_HEADER, HttpRules
from conclave.core.state.role import Role
from conclave.core.state.state_machine import ProposalResult, ReplicatedState, result_of
from conclave.core.state.view import Limits, StateView
from conclave.core.state_owner import Owner
from conclave.core.threads.pool import Threads
from conclave.sdk.engine import Engine, Request
from conclave.sdk.errors import InternalError, RequestError, Sealed, Unavailable
from conclave.sdk.registry import Registry
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.derived_keys import cookie_keys
from conclave.storage.barrier.keyring import Keyring
from conclave.storage.barrier.seal import KEYRING_KEY
from conclave.storage.errors import NotWritable, StorageError, TransactionClosed, is_corruption
from conclave.storage.state.transaction import Transaction
from conclave.storage.state.writeset import WriteSet
lazy from conclave.core.background.checkpointer import Checkpointer

log = logging.getLogger(__name__)

_LEADING: Final = Level.LEADING


class Services(KeyHolders, Protocol):
    """What the core needs from `system/`, which it cannot import."""

    async def flush_archives(self) -> None:
        """Wait briefly until the archives reach the present. It never fails."""

    async def check_for_claim(self) -> None:
        """Return when a primary has found no claim of another cluster, or has proposed its demotion."""

    def plan_for_snapshot(self, plan: Plan, request: Request) -> Plan:
        """Add the handler to the plan of a request about a loaded snapshot."""

    def fetch_root_key(self) -> None:
        """Seal this node, whose keys do not open the keyring of the state, and ask the members for the new root key."""

    async def commit_time(self, message: bytes) -> bool:
        """Serve `RpcKind.MARK_TIME`."""

    async def commit_uses(self, message: bytes) -> bool:
        """Serve `RpcKind.USES`."""


class Vault(CoreNode, Owner):
    """The core of one node. Only `system/assembly.py` creates one.

    Args:
        store: the replicated state, connected to `replica`.
        replica: this node's part in the cluster.
        steady_seconds: `NodeRuntime.clock`.
        engines, methods: secrets engines by `Mount.engine_key`, and auth methods by type.
        limits: the system's TTLs.
        forbidden_directories: directories where audit logs are not allowed.

    Attributes:
        handle: serves a request.
        committed_keyring: the source of the keys for cookies and audit chains. The keyring of `keys` does not suit them,
            because a rotation may have only proposed it, and it may never be committed.
        active_time_ns: the date at which this node reached `Level.ACTIVE`, for `sys/leader`; 0 below that level.
        admitting: how many nodes are joining through this one.
    """

    def __init__(
        self,
        node_id: str,
        store: ReplicatedState,
        replica: ClusterNode,
        services: Services,
        *,
        steady_seconds: Callable[[], float],
        threads: Threads,
        engines: Registry[Engine] | Mapping[str, Engine],
        methods: Registry[Engine] | Mapping[str, Engine],
        limits: Limits | None = None,
        forbidden_directories: Sequence[Path] = (),
    ) -> None:
        self.node_id = node_id
        self.store = store
        self.health = replica.health
        self.replica: Replica = replica
        self.peers: Peers = replica
        self.membership: Membership = replica
        self.keys: Keys | None = None
        self.committed_keyring: Keyring | None = None
        self.role = Role()
        self.is_stopping = False
        self.active_time_ns = self.admitting = 0
        self.levels = Levels(self._wanted_level, self._work_failed)
        self._services = services
        self._lifetime = self.levels.scope(Level.CREATED)
        self._is_running = False
        self._has_resigned = False  # `stop` has ended the work of a leader, whatever consensus says
        self._is_publishing = False  # `publish` is calling subscribers
        self._are_rules_due = False  # `publish` has postponed an `Event.RULES_CHANGED`
        self._term = 0  # the Raft term in which this node leads; 0 if it does not lead
        self._subscribers: dict[Event, list[Callable[[], object]]] = {each: [] for each in Event}
        # `changing_keyring` sets the keyring, `state_replaced` turns it into keys, and `changing_keyring` unseals with them.
        self._next_keyring: Keyring | None = None
        self._next_keys: Keys | None = None
        self._audit_chains: Checkpointer | None = None

        self.threads = threads
        self.http_rules = HttpRules()
        self.pacer = Pacer(self.store.monotonic_seconds)
        self.slices = Slices()
        self.audit_broker = AuditBroker(forbidden_directories, store.wall_ns, self.health)
        self.audit_broker.new_chain = lambda device: self.audit_chains.writer(device)  # noqa: PLW0108  (imports late)
        self.rate_limiter = RateLimiter()
        self.rules = Rules(self, self.audit_broker, self.rate_limiter, self.http_rules)
        self.role_gate = RoleGate(self, services.check_for_claim, self._update_level, steady_seconds)
        self.background = Background(self, self.role_gate.spared_until_ns)
        self.staged_records = StagedRecords(self)
        self.jobs = JobRunner(self, services.flush_archives, self.role_gate.reason_to_wait)
        self.comparison = Comparison(self)
        self.search_indexes = Indexes(self)
        self.runner = Runner(self, self.audit_broker, threads)
        self.slow_log = self.runner.slow_log
        self.execution = Execution(self, self.runner, self.jobs, threads, services)
        self.pipeline = Pipeline(engines, methods, self.execution, limits)
        self.pipeline.planner.plan_for_snapshot = services.plan_for_snapshot
        self.audit_broker.metrics = self.pipeline.metrics
        self.namespace_keys = NamespaceKeys(self, self.background.wake)
        self.scrubber = Scrubber(self)
        self.forwarder = Forwarder(replica, self.execution, store.monotonic_seconds, self.store_fault)
        self.event_demand = EventDemand(self, self.forwarder)
        self.forwarder.writers = {
            RpcKind.DEMAND: self.event_demand.record,
            RpcKind.AUDIT_CHECKPOINTS: lambda sent: self.audit_chains.serve(sent),  # noqa: PLW0108  (imports late)
            RpcKind.MARK_TIME: services.commit_time,
            RpcKind.USES: services.commit_uses,
        }
        self.validation = self.forwarder.validator = Validation(self, self.execution, self.jobs, self.audit_broker)
        self.writes = Writes(self, self.runner, self.execution, self.forwarder, self.validation)
        self.dispatcher = Dispatcher(self, self.runner, self.rate_limiter, self.writes)
        self.handle = self.dispatcher.reads.handle
        self.http_rules.waiting_reads = self.dispatcher.reads.waiting
        self.uploads = self.forwarder.uploads = Uploads(replica, self.handle)
        store.owner = self
        replica.serve(self.forwarder.serve)

    @property
    def audit_chains(self) -> Checkpointer:
        """The chains of audit devices; imported at their first use."""
        if self._audit_chains is None:
            send = partial(self.forwarder.submit, RpcKind.AUDIT_CHECKPOINTS)
            self._audit_chains = Checkpointer(self, self.audit_broker, send)
        return self._audit_chains

    def propose_audit_checkpoints(self) -> None:
        """Propose the due checkpoints now, before an operator seals this node or demotes its cluster."""
        if self._audit_chains is not None:
            self._audit_chains.propose_now()

    def trace_with(self, observer: Observer) -> None:
        """Trace all requests; call it before the node starts."""
        self.pipeline.observer = self.forwarder.observer = observer
        self.store.observe_commit = observer.commit
        self.http_rules.passed_headers = self.rules.own_headers = self.rules.own_headers | {TRACE_HEADER}

    # -- the level --

    @property
    @override
    def level(self) -> Level:
        return self.levels.current

    @property
    @override
    def leads(self) -> bool:
        return self.levels.current >= _LEADING

    @property
    @override
    def is_sealed(self) -> bool:
        return self.keys is None

    @override
    def scope(self, level: Level) -> Scope:
        return self.levels.scope(level)

    def _wanted_level(self) -> Level:
        return level_of(
            is_running=self._is_running,
            has_keys=self.keys is not None,
            term=0 if self._has_resigned else self._term,
            is_state_usable=self.store.gate.is_open,
            role_allows_jobs=self.role_gate.allows_jobs,
        )

    def _update_level(self) -> None:
        self.levels.update()
        self.publish(Event.RULES_CHANGED)

    def _work_failed(self, work: Work, error: Exception) -> None:
        if isinstance(error, (ClusterError, Unavailable)):
            log.warning("background work is delayed", extra={"work": work.name, "reason": str(error)})
        else:
            self.failure(error)

    # -- what changes the level --

    def start(self) -> None:
        """Start to run, after the replica has started."""
        self._is_running = True
        self._update_level()

    def unseal_with(self, keys: Keys) -> None:
        """Start to serve with these keys."""
        if self.keys is not None:
            self.seal()
        self.keys = keys
        self._derive_keys(keys.barrier.keyring)
        self.store.barrier = keys.barrier
        keys.on_changed = self._keyring_changed
        log.info("unsealed")
        self._update_level()

    def _keyring_changed(self) -> None:
        if self.keys is not None:
            with suppress(StorageError):  # The scrubber reports a damaged record.
                wrapped = self.store.overlay.get(KEYRING_KEY, uncommitted=False)
                _root_key, keyring = self.keys.open_keyring(wrapped or b"")
                self._derive_keys(keyring)
        self.publish(Event.RULES_CHANGED)

    def _derive_keys(self, keyring: Keyring | None) -> None:
        before, self.committed_keyring = self.committed_keyring, keyring
        self.http_rules.cookie_keys = None if keyring is None else cookie_keys(keyring)
        if before is not None and keyring is not None and before.epochs != keyring.epochs:
            # A rotation has begun a new epoch, which has another key for audit chains (`storage/barrier/derived_keys.py`).
            # A run is a series of audit records under one key, so the current runs end.
            self.audit_broker.end_runs()

    def seal(self) -> None:
        """Discard all keys before this returns; nothing more is read with them. A step that fails is only logged."""
        keys, self.keys = self.keys, None
        if keys is None:
            return
        self._derive_keys(None)
        self.store.barrier = None
        keys.barrier.forget_plaintext()  # A waiting request may still refer to the barrier.
        self._update_level()
        log.info("sealed")

    async def stop(self) -> None:
        """Reject the waiting requests, seal, and end all work."""
        self.is_stopping = True
        try:
            # With `is_stopping` set, these two calls reject the queued writes and the open batch of prepared writes.
            self.pacer.start_all()
            self.writes.submissions.flush()
            await asyncio.sleep(0)  # A task that is cancelled before its first step would not respond to its request.
            # The last audit checkpoints are writes, so they must precede `_has_resigned`, which ends the levels of a leader.
            if self._audit_chains is not None:
                await self._audit_chains.finish()
            self._has_resigned = True
            self._update_level()
            self._lifetime.cancel_tasks()  # These are requests, which need the keys for their last audit records.
            await self._lifetime.await_cancelled()
        finally:
            self.seal()
            self._is_running = False
            self._update_level()
            self._lifetime.end()
        await self._lifetime.await_cancelled()
        await self.jobs.await_closed_resources()
        self.threads.stop()

    @override
    def node_state_changed(self, node_state: NodeState, term: int) -> None:
        log.info("state changed", extra={"state": node_state.value, "raft_term": term})
        # The level falls first, even if this node leads again, so that no scope of an earlier term stays open.
        self._term = 0
        self._update_level()
        if node_state is NodeState.LEADER:
            self.pipeline.metrics.raft_leader.add()
            self._term = term
            self._update_level()
        elif node_state is NodeState.FOLLOWER:
            self.pipeline.metrics.raft_follower.add()
        elif node_state is NodeState.REMOVED:
            self.seal()

    @override
    def gate_changed(self) -> None:
        if not self.store.gate.fault:
            self._update_level()
            return
        self.publish(Event.RULES_CHANGED)
        # The caller may be the work that has found the fault, and a fall of the level would end it in the middle of a step.
        # So the level falls only in the next iteration of the event loop. Until then, the gate already rejects commits.
        asyncio.get_running_loop().call_soon(self._update_level)
        asyncio.get_running_loop().call_soon(self.publish, Event.STATE_FAILED)

    @override
    def state_replaced(self) -> None:
        self.pipeline.caches.clear()
        with self.levels.replacing_state():
            self.validation.read_sets.forget()
            self.audit_broker.end_runs()  # The new state may have older checkpoints.
            if self.keys is not None and self._next_keyring is not None:  # This runs inside `changing_keyring`.
                self._next_keys = Keys(self.keys.root_key, Barrier(self._next_keyring), self.keys.public_key)
                self.seal()
            elif self.keys is not None and not self.keys.refresh(self.store):
                # Nothing of the old state is left, and this node cannot open the new one. This is called while the last
                # entry of a restore is applied, so nothing else has been proposed in between.
                self._services.fetch_root_key()
        self.publish(Event.RULES_CHANGED)
        self.publish(Event.STATE_REPLACED)

    @contextmanager
    def changing_keyring(self, keyring: Keyring) -> Iterator[None]:
        """Seal when the block replaces the state, and unseal with another cluster's keyring after it.

        That keyring has another *name key*, which turns the names of records into storage keys. Caches and subscriptions
        depend on the name key, and the seal drops them. If an operator has sealed this node before, it stays sealed.
        """
        self._next_keyring = keyring
        try:
            yield
        finally:
            keys, self._next_keys = self._next_keys, None
            self._next_keyring = None
        if keys is not None and self.is_sealed:
            self.unseal_with(keys)

    # -- work of the core itself --
    # `system/assembly.py` calls each of these methods when the node reaches a level. The functions that they `defer` run in
    # reverse order when that scope ends.

    def hold_keys(self, scope: Scope) -> None:
        """Attach the caches to the keys. At a seal, drop everything that was decrypted with them."""
        # The scrubber may close the gate while it checks the state after unsealing. A seal ends that check.
        scope.defer(partial(self.store.gate.set_checking, is_checking=False))
        scope.defer(self.audit_broker.close)
        scope.defer(self.role_gate.forget_role)
        scope.defer(self.jobs.close_resources)
        scope.defer(self.namespace_keys.forget)
        scope.defer(self.execution.forget_responses)
        scope.defer(partial(self.pipeline.caches.detach, self.store.overlay))
        self.pipeline.caches.attach(self.store.overlay, self.serving_keys().barrier)

    def open_state(self, scope: Scope) -> None:
        """Drop what this node remembers of an earlier state. At the next seal or restore, do so for this state."""
        scope.defer(self.search_indexes.clear)
        self.forget_failed_logins(scope)
        if self._audit_chains is not None:
            self._audit_chains.forget_foreign_runs()

    def forget_failed_logins(self, scope: Scope) -> None:
        """Forget the failed logins now, and again when the scope ends.

        The end alone is not enough: a login that was still running then may have counted its failure afterwards.
        """
        self.pipeline.lockouts.forget()
        scope.defer(self.pipeline.lockouts.forget)

    def note_activity(self, scope: Scope) -> None:
        """Tell operators when this node becomes the active one, and a standby again."""

        def ended() -> None:
            self.active_time_ns = 0
            if self.keys is not None and not self.is_stopping:
                log.info("standby")

        self.active_time_ns = self.store.wall_ns()
        log.info("active")
        scope.defer(ended)

    # -- for the replicated state (Owner) --

    @override
    def committed(self, milliseconds: float) -> None:
        metrics = self.pipeline.metrics
        metrics.raft_apply.add()
        metrics.raft_commit_time.observe(milliseconds)

    @override
    def step_ended(self, job: str, began_seconds: float) -> None:
        self.slow_log.job_ended(job, began_seconds)

    @override
    def check_write(self, transaction: Transaction, write_set: WriteSet) -> None:
        self.role_gate.check_write(transaction, write_set)

    @override
    def store_fault(self) -> str:
        return self.membership.store_fault

    @override
    async def confirm_state(self, receiver: int | None, fallback: StateCheck | None) -> bool:
        return await self.comparison.confirm(receiver, fallback)

    # -- for the parts (CoreNode) --

    @override
    def spawn(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        return self._lifetime.spawn(work)

    @override
    def serving_keys(self) -> Keys:
        if self.replica.node_state is NodeState.REMOVED:
            raise Unavailable(REMOVED)
        if self.keys is None:
            raise Sealed(VAULT_IS_SEALED)
        return self.keys

    @override
    def view(self, keys: Keys, transaction: Transaction) -> StateView:
        return self.pipeline.view(transaction, keys.barrier, self.store.now_ns())

    @override
    def reading(self, transaction: Transaction | None = None) -> StateView:
        return self.view(self.serving_keys(), self.store.reading() if transaction is None else transaction)

    @override
    def reading_if_unsealed(self) -> StateView | None:
        return None if self.keys is None else self.view(self.keys, self.store.reading())

    @override
    def writing(self, scope: Scope) -> StateView:
        self._require_leadership(scope)
        return self.view(self.serving_keys(), self.store.writing())

    @override
    def propose(self, scope: Scope, view: StateView, done: Callable[[ProposalResult], None]) -> None:
        self._require_leadership(scope)
        self.store.commit(view.transaction, done)

    @override
    async def commit(self, scope: Scope, step: Callable[[StateView], object]) -> bool:
        step(view := self.writing(scope))
        result = await result_of(partial(self.propose, scope, view))
        return result in (ProposalResult.COMMITTED, ProposalResult.NOTHING)

    def _require_leadership(self, scope: Scope) -> None:
        scope.require_open()
        if not self.leads:
            raise NotLeader("this node is not active")

    @override
    async def confirm(self, scope: Scope) -> None:
        # Work calls this before it calls an external system, which it may do only if no other node can have taken over.
        # The read lease, or else a read barrier, shows that this node still leads. The scope may end during the barrier,
        # so it is tested again.
        self.notice_stall()
        with suppress(ClusterError):
            if scope.is_open and not self.replica.has_read_lease():
                await self.replica.read_barrier()
            if scope.is_open and self._wanted_level() is Level.JOBS:  # After a fault, the level falls a moment later.
                return
        raise Unavailable(LOST_IN_THE_MIDST)

    @override
    def notice_stall(self) -> None:
        self.role_gate.notice_stall()

    @override
    def unavailable(self, reason: str) -> Unavailable:
        return unavailable(reason, self.membership.store_fault)

    @override
    def failure(self, error: BaseException, request_id: str = "") -> RequestError:
        fields = {"request_id": request_id} if request_id else {}
        if is_corruption(error):  # Clients should try again, because other nodes have the same data.
            self.store.note_corruption(error)
            return Unavailable(CORRUPT)
        if isinstance(error, NotWritable):
            reason = WRITE_OUTSIDE_STEP if isinstance(error, TransactionClosed) else WRITE_IN_READ
            log.error("a request failed", exc_info=error, extra={**fields, "reason": reason})
            return InternalError(reason)
        log.error("a request failed", exc_info=error, extra=fields)
        return InternalError("internal error")

    @override
    def subscribe(self, scope: Scope, event: Event, subscriber: Callable[[], object]) -> None:
        self._subscribers[event].append(subscriber)
        scope.defer(partial(self._subscribers[event].remove, subscriber))

    @override
    def publish(self, event: Event) -> None:
        if event is Event.RULES_CHANGED:
            # The rules are what workers need from this process: keys, audit devices, rate limits and settings of HTTP. During
            # a change of the level, or while subscribers run, only some of them may be updated yet, and workers must not get
            # that mixture. So the event is postponed: `_update_level` or the end of this method publishes it.
            self._are_rules_due = self._is_publishing or self.levels.is_changing
            if self._are_rules_due:
                return
        subscribers = self._subscribers[event]
        was_publishing, self._is_publishing = self._is_publishing, True
        for subscriber in tuple(subscribers):
            try:
                if subscriber in subscribers:  # An earlier subscriber may have ended this one's scope.
                    subscriber()
            except Exception:  # A seal must reach the workers, whatever fails before them.
                log.exception("a subscriber failed", extra={"event": event.name})
        self._is_publishing = was_publishing
        if self._are_rules_due:
            self.publish(Event.RULES_CHANGED)
