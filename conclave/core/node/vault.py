"""The vault of one node: its states, and the place where requests are answered.

    detached ─ initialize or join ─▶ sealed ─ unseal ─▶ standby ◀─ leadership ─▶ active
                                       ▲─────── seal, removal ──────┘

* Operations that sealed nodes support: on this node, in any state.
* Operations that cannot write: on this node, from the committed state, once it is certain that nothing newer was acknowledged
  (by the leader's lease, or one read-index round for all waiting reads).
* All others: on the leader, as one atomic step on the event loop; the response is sent after everything that it saw is
  committed.

`core/request/pipeline.py` has the steps of a request, `system/lifecycle.py` init, unseal and join,
`core/background/scheduler.py` the work without a request. This module does not know HTTP, LMDB or Raft messages.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote, urlencode

from typing_extensions import override

from conclave.cluster.errors import ClusterError, NoQuorum, NotLeader
from conclave.cluster.replica import Membership, NodeState, Peers, Replica
from conclave.core.audit.broker import AuditBroker, AuditTable
from conclave.core.background.job_runner import JobRunner
from conclave.core.background.scheduler import Background
from conclave.core.background.scrubber import Scrubber
from conclave.core.context.plans import Plan
from conclave.core.local_node import Event, LocalNode
from conclave.core.node.execution import Execution
from conclave.core.node.forwarding import NO_LEADER, UNKNOWN_OUTCOME, Forwarder, Reply
from conclave.core.node.namespace_keys import NamespaceKeys
from conclave.core.node.uploads import Uploads
from conclave.core.quotas.rate_limits import QUOTAS_PREFIX, RateLimiter, RateLimitTable
from conclave.core.request.authorization import NeedsLeader
from conclave.core.request.outcomes import Outcome
from conclave.core.request.pacing import Pacer
from conclave.core.request.pipeline import Pipeline
from conclave.core.request.request_audit import RequestAudit, hash_first
from conclave.core.request.slow_log import Place, SlowLog
from conclave.core.request.wrapping import is_wrappable
from conclave.core.seal.keys import Keys
from conclave.core.state.cluster_settings import Settings
from conclave.core.state.http_settings import OWN_HEADERS, HttpRules
from conclave.core.state.state_machine import ReplicatedState
from conclave.core.state.view import (
    AREA_AUDIT,
    AREA_MOUNTS,
    AREA_NAMESPACES,
    AREA_QUOTAS,
    AREA_SETTINGS,
    AREA_UNSEALED,
    Limits,
    StateView,
    area_id,
)
from conclave.sdk.engine import Engine, Feature, Later, Operation, Request, Response
from conclave.sdk.errors import (
    InternalError,
    PermissionDenied,
    Redirected,
    RequestError,
    Sealed,
    TooManyRequests,
    Unavailable,
)
from conclave.sdk.fields.bodies import FIELDS_BYTES_MAX
from conclave.storage.errors import StorageError, is_corruption
from conclave.storage.state.transaction import Transaction

log = logging.getLogger(__name__)

Done = Callable[[Outcome], None]

VAULT_IS_SEALED: Final = "Vault is sealed"
REMOVED: Final = "Vault is sealed: this node has been removed from the cluster; wipe its data directory and join again"
"""Starts with the words by which clients recognize a sealed node."""
SEAL_PATH: Final = "sys/seal"
CUT_OFF: Final = "this node cannot reach a majority of the cluster, and can only be sealed until it does"
OLDER_LEADER: Final = "the active node has an older version, which cannot do this; try again once it is upgraded"
STOPPING: Final = "this node is stopping"
CORRUPT: Final = "the state of this node is corrupt; if there are other nodes, try again: they have the same data"
NOT_WITH_A_USE_LIMIT: Final = (
    "an operation on one node needs a token without a use limit, because only the leader counts uses"
)


class Vault(LocalNode):
    """The core of one node.

    Args:
        store: the replicated state, connected to `replica`.
        replica, peers, membership: this node's part in the cluster.
        engines, methods: secrets engines by `Mount.engine_key`, and auth methods by type.
        limits: the system's TTLs.
        forbidden_directories: directories where audit logs are not allowed.

    Attributes:
        admitting: the number of nodes that are being admitted.
        on_unknown_keyring: called if this node has no root key for the keyring of a new state.
    """

    def __init__(
        self,
        store: ReplicatedState,
        replica: Replica,
        peers: Peers,
        membership: Membership,
        engines: Mapping[str, Engine],
        methods: Mapping[str, Engine],
        limits: Limits | None = None,
        forbidden_directories: Sequence[Path] = (),
    ) -> None:
        self.store = store
        self.replica = replica
        self.peers = peers
        self.membership = membership
        self.keys: Keys | None = None
        self.active_since_ns: int | None = None
        self.leading_term = 0
        self.is_stopping = False
        self.admitting = 0
        self.on_unknown_keyring: Callable[[], None] = self.seal
        self._subscribers: list[tuple[Event, Callable[[], None]]] = []
        self._unsubscribe: list[Callable[[], None]] = []
        self._tasks: set[asyncio.Task[Any]] = set()
        self._reads: list[tuple[Request, Done]] = []
        self._barrier_task: asyncio.Task[None] | None = None

        self.http_rules = HttpRules()
        self.pacer = Pacer(self.http_rules.send_responses)
        self.audit_broker = AuditBroker(forbidden_directories, store.now_ns)
        self.rate_limiter = RateLimiter()
        self.slow_log = SlowLog(store.monotonic_seconds, self._place_of)
        self.background = Background(self)
        self.jobs = JobRunner(self)
        self.scrubber = Scrubber(self)
        self.execution = Execution(self, self.jobs, self.audit_broker, self.slow_log)
        self.pipeline = Pipeline(engines, methods, self.execution, limits)
        self.namespace_keys = NamespaceKeys(self, self.background.wake)
        self.forwarder = Forwarder(peers, self.execution, time.monotonic)
        self.uploads = self.forwarder.uploads = Uploads(peers, self.handle)
        store.on_node_state = self._node_state_changed
        store.on_replaced = self._state_replaced
        peers.serve(self.forwarder.serve)

    def subscribe(self, event: Event, subscriber: Callable[[], None]) -> None:
        """Call a function at each occurrence of an event."""
        self._subscribers.append((event, subscriber))

    @override
    def publish(self, event: Event) -> None:
        for wanted, subscriber in self._subscribers:
            if wanted is event:
                subscriber()

    # -- the state of this node --

    @property
    def is_sealed(self) -> bool:
        """Whether this node has no keys."""
        return self.keys is None

    @property
    @override
    def is_active(self) -> bool:
        return self.keys is not None and self.replica.node_state is NodeState.LEADER

    def unseal_with(self, keys: Keys) -> None:
        """Start to serve with these keys."""
        self.keys = keys
        self.pipeline.caches.attach(self.store.overlay, keys.barrier)
        self._follow(keys, AREA_AUDIT, self._use_audit_devices)
        self._follow(keys, AREA_QUOTAS, self._use_rate_limits)
        self._follow(keys, AREA_SETTINGS, self._use_settings)
        self._follow(keys, AREA_MOUNTS, self._use_mounts)
        self._follow(keys, AREA_NAMESPACES, self._use_mounts)
        unsealed = area_id(keys.barrier, AREA_UNSEALED)
        self._unsubscribe.append(self.store.overlay.subscribe(unsealed, self.namespace_keys.record_changed))
        self.namespace_keys.fetch()
        self.scrubber.start()
        keys.on_changed = partial(self.publish, Event.RULES_CHANGED)
        self.publish(Event.RULES_CHANGED)
        log.info("unsealed")
        self.publish(Event.SEAL_CHANGED)
        self._consider_activity()

    def seal(self) -> None:
        """Discard all keys; nothing more is read with them."""
        if self.keys is None:
            return
        self.background.stop()
        self.jobs.stop()
        self.scrubber.stop()
        self.namespace_keys.forget()
        self.active_since_ns = None
        self.keys = None
        self.publish(Event.STANDBY)
        self.execution.forget()
        self.pipeline.caches.detach(self.store.overlay)
        for unsubscribe in self._unsubscribe:
            unsubscribe()
        self._unsubscribe = []
        self.audit_broker.close()
        self.publish(Event.RULES_CHANGED)
        log.info("sealed")
        self.publish(Event.SEAL_CHANGED)

    def _follow(self, keys: Keys, area: str, use: Callable[[Keys], None]) -> None:
        """Call `use` now, and again after each change in an area of records."""

        def changed(_index: int, _key: bytes) -> None:
            use(keys)
            self.publish(Event.RULES_CHANGED)

        self._unsubscribe.append(self.store.overlay.subscribe(area_id(keys.barrier, area), changed))
        use(keys)

    def _use_audit_devices(self, keys: Keys) -> None:
        view = self.view(keys, self.store.reading())
        try:
            self.audit_broker.use(AuditTable(view.area(AREA_AUDIT)).all())
        except StorageError as error:  # called by the feed, which must not be blocked
            self.failure(error)
            if not self.audit_broker.has_devices:  # otherwise, the open ones remain in use
                self.audit_broker.reject_all()

    def _use_rate_limits(self, keys: Keys) -> None:
        view = self.view(keys, self.store.reading())
        try:
            self.rate_limiter.use(RateLimitTable(view.area(AREA_QUOTAS)).all())
        except StorageError as error:  # see above; the old limits remain
            self.failure(error)

    def _use_settings(self, keys: Keys) -> None:
        settings = Settings(self.view(keys, self.store.reading()).area(AREA_SETTINGS))
        try:
            self.rate_limiter.configure(settings.quotas)
            settings.show(self.http_rules)
        except StorageError as error:  # see above; the old ones remain
            self.failure(error)

    def _use_mounts(self, keys: Keys) -> None:
        try:
            view = self.view(keys, self.store.reading())
            router, below = view.router, view.namespaces
            self.http_rules.passed_headers = OWN_HEADERS | router.passed_headers() | below.passed_headers()
            engines = filter(None, map(self.pipeline.engine_of, router.mounts))
            self.http_rules.wants_certificates = below.wants_certificates or any(
                each.reads_certificates for each in engines
            )
        except StorageError as error:  # see above; the old ones remain
            self.failure(error)

    async def stop(self) -> None:
        """Seal, and end all tasks of this vault; waiting requests are rejected."""
        self.is_stopping = True
        self.pacer.start_all()
        await asyncio.sleep(0)  # A task that is cancelled before its first step would not answer its request.
        self.background.stop()
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        self.jobs.stop()
        await asyncio.gather(*self._tasks, return_exceptions=True)  # these close the resources of engines
        self.execution.stop()
        self.seal()

    def _node_state_changed(self, node_state: NodeState, term: int) -> None:
        log.info("standing changed", extra={"standing": node_state.value, "raft_term": term})
        self.leading_term = term if node_state is NodeState.LEADER else 0
        if node_state is NodeState.REMOVED:
            self.seal()
        self._consider_activity()

    def _state_replaced(self) -> None:
        self.pipeline.caches.clear()
        if self.keys is not None and not self.keys.refresh(self.store):
            # Nothing of the old state is left, and this node cannot open the new one. This is called while the last entry of
            # a restore is applied, so nothing else has been proposed in between.
            self.on_unknown_keyring()
        if self.keys is not None:
            self._use_audit_devices(self.keys)
            self._use_rate_limits(self.keys)
            self._use_settings(self.keys)
            self._use_mounts(self.keys)
            self.namespace_keys.state_replaced()
            self.publish(Event.RULES_CHANGED)
            self.scrubber.start()
        if self.active_since_ns is not None:
            self.background.start()  # restart, because the next expiry belongs to the old state
            self.jobs.start()
        self.publish(Event.STATE_REPLACED)

    def _consider_activity(self) -> None:
        if self.is_active and self.active_since_ns is None:
            self.active_since_ns = self.store.now_ns()
            self.background.start()
            self.jobs.start()
            self.namespace_keys.fetch()
            log.info("active")
            self.publish(Event.ACTIVE)
        elif not self.is_active and self.active_since_ns is not None:
            self.active_since_ns = None
            self.background.stop()
            self.jobs.stop()
            self.publish(Event.STANDBY)
            log.info("standby")

    # -- requests --

    def handle(self, request: Request, done: Done) -> None:
        """Answer a request: `done` gets its outcome exactly once, before this returns or later on the event loop."""
        if self.audit_broker.has_devices and self.audit_broker.has_to_hash(request):
            self._hash_first(self.handle, request, done)
            return
        began = self.slow_log.now()
        try:
            self._dispatch(request, done)
        except RequestError as error:
            done(error)
        except Exception as error:  # noqa: BLE001  # the edge of a request: its client gets a response and the server goes on
            done(self.failure(error))
        self.slow_log.ended(request, began)

    def _hash_first(self, step: Callable[[Request, Done], None], request: Request, done: Done) -> None:
        serve = partial(step, request)
        self.spawn(hash_first(self.audit_broker, self.execution.in_thread, request, serve, done, Unavailable(STOPPING)))

    def _place_of(self, request: Request) -> Place:
        view = self.view(self.keys, self.store.reading()) if self.keys is not None else None
        return self.pipeline.place_of(request, view)

    def _dispatch(self, request: Request, done: Done) -> None:
        local = self.pipeline.plan_sealed(request)
        if local is not None:
            result = self.pipeline.perform_sealed(local, request, self.store.now_ns())
            if isinstance(result, Response):
                done(result)
            else:
                self._respond(request, result, done)
            return
        keys = self.serving_keys()
        plan, routed, view = self.pipeline.route(request, self.view(keys, self.store.reading()))
        if self.rate_limiter.has_limits and not request.is_counted:
            done = with_headers(done, self._within_limits(plan, routed, view))
        if plan.is_local and not plan.is_authenticated:
            result = self.pipeline.perform(plan, request, view, None)
            assert isinstance(result, Response), "unauthenticated operations on a node never wait"
            done(result)
        elif plan.is_local:
            self._respond(request, self._run_local(request), done)
        elif plan.writes:
            self._pace(plan, request, done)
        elif self.replica.has_read_lease():
            self.pacer.read_count += 1
            outcome = self._try_read(plan, routed, view)
            if outcome is None:
                self._write(request, done)
            elif not isinstance(outcome, (Response, RequestError)):
                self._respond(request, outcome, self._if_led(request, done))
            elif self.replica.has_read_lease():
                done(outcome)
            else:
                self._read_later(request, done)
        else:
            self._read_later(request, done)

    def count(self, request: Request) -> Mapping[str, str]:
        """Count a request that a worker answers; see `_within_limits`."""
        view = self.view(self.serving_keys(), self.store.reading())
        return self._within_limits(*self.pipeline.route(request, view))

    def _within_limits(self, plan: Plan, request: Request, view: StateView) -> Mapping[str, str]:
        """Count a request, and return headers with the client's remaining rate.

        Raises:
            TooManyRequests: the address has exceeded its limit.
        """
        role = self.pipeline.login_role(plan, request, view) if self.rate_limiter.has_roles else ""
        try:
            return self.rate_limiter.admit(request, view.now_ns, role)
        except TooManyRequests as error:
            if self.rate_limiter.settings.is_rejection_audited and self.audit_broker.has_devices:
                token = self.pipeline.authorizer.known_token(plan, request, view)
                self.audit_broker.request(self.pipeline.authorizer.subject(plan, request, view, token), error)
            raise

    def _if_led(self, request: Request, done: Done) -> Done:
        """Respond to a read only if this node has led without interruption; otherwise, read again after a barrier."""
        term = self.leading_term

        def answered(outcome: Outcome) -> None:
            if self.leading_term == term and self.replica.has_read_lease():
                done(outcome)
            else:
                self._read_later(request, done)

        return answered

    async def _run_local(self, request: Request) -> Response:
        """Run an operation about this node (seal, step-down), on the latest state if there is a quorum.

        A node that is cut off uses its last known state, only for sealing: the client's token may have been revoked since.
        """
        try:
            await self.replica.read_barrier()
        except (NoQuorum, NotLeader):
            if request.path != SEAL_PATH:
                raise Unavailable(CUT_OFF) from None
        view = self.view(self.serving_keys(), self.store.reading())
        plan = self.pipeline.plan(request, view)
        audit = RequestAudit(self.audit_broker, self.pipeline, plan, request, view)
        try:
            token = audit.admit()
        except NeedsLeader:
            raise PermissionDenied(NOT_WITH_A_USE_LIMIT) from None
        try:
            result = self.pipeline.perform(plan, request, view, token)
            response = result if isinstance(result, Response) else await result
            if request.wrap_ttl_seconds and is_wrappable(response):
                response = await self._wrap(request, response)
        except RequestError as error:
            raise audit.answered(error) from error  # type: ignore[misc]  # an error in, an error out
        recorded = audit.answered(response)
        if isinstance(recorded, RequestError):
            if response.download is not None:
                response.download.close()
            raise recorded
        return recorded

    async def _wrap(self, request: Request, response: Response) -> Response:
        """Let the leader wrap this node's response about itself, and return the location of the wrapped response."""
        self._check_leader_knows(Feature.FORWARDING_EXTENSIONS)
        outcome: Outcome | Reply | None
        outcome = await self.forwarder.forward(request, retry_here=lambda: self.is_active, response=response)
        if outcome is None:
            settled: asyncio.Future[Outcome | Reply] = asyncio.get_running_loop().create_future()
            self.execution.wrap(request, response, b"", settled.set_result)
            outcome = await settled
        if isinstance(outcome, Reply):
            raise Unavailable(NO_LEADER)
        if isinstance(outcome, RequestError):
            raise outcome
        return outcome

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

    async def _await(self, work: Coroutine[Any, Any, Response], done: Done) -> None:
        try:
            done(await work)
        except RequestError as error:
            done(error)
        except NotLeader:
            done(Unavailable(NO_LEADER))
        except ClusterError as error:
            done(Unavailable(str(error)))
        except asyncio.CancelledError:
            done(Unavailable(STOPPING))
            raise
        except Exception as error:  # noqa: BLE001  # as in handle()
            done(self.failure(error))

    @override
    def failure(self, error: Exception) -> RequestError:
        if is_corruption(error):  # Clients should try again, because other nodes have the same data.
            self.store.note_corruption(error)
            return Unavailable(CORRUPT)
        log.error("a request failed", exc_info=error)
        return InternalError("internal error")

    @override
    def spawn(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    # -- reads --

    def _try_read(self, plan: Plan, request: Request, view: StateView) -> Outcome | Later | None:
        """Answer with the data that `view` sees, at once, or with a coroutine for long computations.

        None if the token counts its uses, which only the leader can do.
        """
        audit = RequestAudit(self.audit_broker, self.pipeline, plan, request, view)
        outcome: Outcome
        try:
            result = self.pipeline.perform(plan, request, view, audit.admit())
            if not isinstance(result, Response):
                return self._recorded(result, audit)
            outcome = result
        except NeedsLeader:
            return None
        except RequestError as error:
            outcome = error
        except Exception as error:  # noqa: BLE001  # as in handle()
            outcome = self.failure(error)
            if is_corruption(error) and not self.is_active:
                return None  # the leader has the same data
        return self._record(outcome, audit) if audit.has_to_hash(outcome) else audit.answered(outcome)

    async def _recorded(self, work: Later, audit: RequestAudit) -> Response:
        """Return the response of a slow read after it is in the audit log."""
        outcome: Outcome
        try:
            outcome = await work
        except RequestError as error:
            outcome = error
        except Exception as error:  # noqa: BLE001  # as in handle()
            outcome = self.failure(error)
        return await self._record(outcome, audit)

    async def _record(self, outcome: Outcome, audit: RequestAudit) -> Response:
        """Return a response after it is in the audit log."""
        recorded = (
            await audit.answered_later(outcome, self.execution.in_thread)
            if audit.has_to_hash(outcome)
            else audit.answered(outcome)
        )
        if isinstance(recorded, RequestError):
            raise recorded
        return recorded

    def _respond(self, request: Request, outcome: Outcome | Later, done: Done) -> None:
        if isinstance(outcome, Coroutine):
            self.spawn(self.slow_log.watch(self._await(outcome, done), request))
        else:
            done(outcome)

    def _read_later(self, request: Request, done: Done) -> None:
        self._reads.append((request, done))
        if self._barrier_task is None:
            self._barrier_task = self.spawn(self._pass_barriers())

    def _read_now(self, request: Request, done: Done) -> None:
        """Answer after a barrier; plan again, because mounts and tokens may have changed."""
        try:
            view = self.view(self.serving_keys(), self.store.reading())
            plan, routed, view = self.pipeline.route(request, view)
        except RequestError as error:
            done(error)
            return
        except Exception as error:  # noqa: BLE001  # as in handle(): the other reads that wait must get their responses, too
            done(self.failure(error))
            return
        outcome = None if plan.writes else self._try_read(plan, routed, view)
        if outcome is None:
            self._write(request, done)
        else:
            self._respond(request, outcome, done)

    async def _pass_barriers(self) -> None:
        """Run read-index rounds: one for all waiting reads; later ones share the next."""
        try:
            while self._reads:
                waiting, self._reads = self._reads, []
                try:
                    await self.replica.read_barrier()
                except (NoQuorum, NotLeader):
                    for _, done in waiting:
                        done(Unavailable(NO_LEADER))
                    continue
                except BaseException:
                    waiting, self._reads = waiting + self._reads, []
                    for _, done in waiting:
                        done(Unavailable(STOPPING))
                    raise
                for request, done in waiting:
                    began = self.slow_log.now()
                    self._read_now(request, done)
                    self.slow_log.ended(request, began)
        finally:
            self._barrier_task = None

    # -- writes --

    def _pace(self, plan: Plan, request: Request, done: Done) -> None:
        is_paced = (plan.is_preparable or plan.is_costly) and self.leading_term
        if not is_paced or self.pacer.admit(is_costly=plan.is_costly):
            self._write(request, done)
        else:
            self.pacer.defer(partial(self._write_in_turn, request, done), is_costly=plan.is_costly)

    def _write(self, request: Request, done: Done) -> None:
        if self.is_stopping:
            done(Unavailable(STOPPING))
        elif self.is_active:
            self.execution.execute(request, b"", lambda outcome: self._deliver(request, outcome, done))
        elif request.is_forwarding_rejected:
            done(self.redirect(request))
        else:
            self.spawn(self._forward(request, done))

    def _write_in_turn(self, request: Request, done: Done) -> None:
        """Start a write that has waited; the node's state and its audit devices may have changed."""
        if self.is_sealed:
            done(Sealed(VAULT_IS_SEALED))
        elif self.audit_broker.has_devices and self.audit_broker.has_to_hash(request):
            self._hash_first(self._write_in_turn, request, done)
        else:
            began = self.slow_log.now()
            self._write(request, done)
            self.slow_log.ended(request, began)

    def redirect(self, request: Request) -> RequestError:
        """Redirect a client to the leader, if it does not want this node to forward its request."""
        leader = self.replica.leader
        if leader is None or not leader.api_address:
            return Unavailable(NO_LEADER)
        fields = request.query | ({request.operation.value: "true"} if request.operation.is_listing else {})
        query = f"?{urlencode(fields)}" if fields else ""
        return Redirected(f"{leader.api_address}/v1/{quote(request.path)}{query}")

    def _deliver(self, request: Request, outcome: Outcome | Reply, done: Done) -> None:
        """Pass a request's outcome to its client; if it did not happen here, the present leader tries again."""
        if outcome is Reply.NOT_HAPPENED and request.is_forwarding_rejected and not self.is_active:
            done(self.redirect(request))
        elif outcome is Reply.NOT_HAPPENED:
            self.spawn(self._forward(request, done))
        elif outcome is Reply.UNKNOWN:
            done(Unavailable(UNKNOWN_OUTCOME))
        else:
            assert not isinstance(outcome, Reply)
            done(outcome)

    def _check_leader_knows(self, feature: Feature) -> None:
        """Reject a request that an older leader does not support, instead of repeating it.

        Raises:
            Unavailable: such a node leads.
        """
        leader = self.replica.leader
        if not self.is_active and leader is not None and (leader.protocol or 0) < feature.version:
            raise Unavailable(OLDER_LEADER)

    async def _forward(self, request: Request, done: Done) -> None:
        try:
            if request.operation is Operation.SCAN or request.namespace:
                self._check_leader_knows(Feature.FORWARDING_EXTENSIONS)
            if request.needs_token:  # an older leader with an open listener would accept any token
                self._check_leader_knows(Feature.CEREMONY_TOKENS)
            if len(request.body) > FIELDS_BYTES_MAX:
                self.pipeline.reject_long(request, self.view(self.serving_keys(), self.store.reading()))
            outcome = await self.forwarder.forward(request, retry_here=lambda: self.is_active)
            if request.path.startswith(QUOTAS_PREFIX) and isinstance(outcome, Response):
                # Requests are counted before any barrier, so this node must know the change before its client does.
                with suppress(NoQuorum, NotLeader):
                    await self.replica.read_barrier()
        except RequestError as error:
            done(error)
            return
        except asyncio.CancelledError:
            done(Unavailable(STOPPING))
            raise
        except Exception as error:  # noqa: BLE001  # as in handle()
            done(self.failure(error))
            return
        if outcome is None:
            self.handle(request, done)
        else:
            done(outcome)


def with_headers(done: Done, headers: Mapping[str, str]) -> Done:
    """Add headers to a response, if there are any."""
    if not headers:
        return done

    def answered(outcome: Outcome) -> None:
        outcome.headers = {**outcome.headers, **headers}
        done(outcome)

    return answered
