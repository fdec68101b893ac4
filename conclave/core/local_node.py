"""The interface through which routes, jobs and most parts of the core use their node. `node/vault.py` implements it.

It leaves out the node's `Keys` (`seal/keys.py`), which include the root key.

A background job reads with `reading`. To write, it passes a step to `commit`, or changes the view from `writing` and passes
that to `propose`. These take the scope of the job's level, so that a job cannot write after its level has ended.
"""

import asyncio
from collections.abc import Callable, Coroutine
from enum import Enum, auto
from typing import Any, Final, Protocol

from conclave.cluster.health import Health
from conclave.cluster.replica import Membership, Peers, Replica
from conclave.core.audit.broker import AuditBroker
from conclave.core.levels import Level
from conclave.core.request.pacing import Pacer
from conclave.core.request.pipeline import Pipeline
from conclave.core.scope import Scope
from conclave.core.slices import Slices
from conclave.core.state.role import Role
from conclave.core.state.state_machine import ProposalResult, ReplicatedState
from conclave.core.state.view import StateView
from conclave.sdk.errors import RequestError, Unavailable
from conclave.storage.state.transaction import Transaction

VAULT_IS_SEALED: Final = "Vault is sealed"
REMOVED: Final = (
    f"{VAULT_IS_SEALED}: this node has been removed from the cluster; wipe its data directory and join again"
)
"""Starts with the words by which clients recognize a sealed node."""


class Event(Enum):
    """A notice for work that keeps running. No subscriber may depend on another. To start or stop work, use a `Level`."""

    RULES_CHANGED = auto()  # keys, audit devices, rate limits or settings of HTTP
    ROLE_CHANGED = auto()  # in replication
    STATE_REPLACED = auto()  # by a snapshot
    STATE_FAILED = auto()  # it is corrupt, or differs from the state of other members
    CLOCK_STEERED = auto()  # the cluster's time, or its difference to the wall clock, may have changed


class LocalNode(Protocol):
    """This node. Every method runs on the event loop.

    Attributes:
        store: the replicated state.
        pacer: decides when the writes of this process start.
        slices: the share of the event loop for searches and reports.
        role: the cluster's committed role in replication; disabled while this node is sealed.
        is_stopping: whether it rejects new requests, because it is about to cancel the running ones.
    """

    node_id: str
    store: ReplicatedState
    health: Health
    replica: Replica
    peers: Peers
    membership: Membership
    pipeline: Pipeline
    audit_broker: AuditBroker
    pacer: Pacer
    slices: Slices
    role: Role
    is_stopping: bool

    @property
    def level(self) -> Level:
        """What it may do now."""

    @property
    def leads(self) -> bool:
        """Whether it executes writes instead of forwarding them: its level is at least `LEADING`."""

    @property
    def is_sealed(self) -> bool:
        """Whether it has no keys."""

    def scope(self, level: Level) -> Scope:
        """Return the scope of a level; an ended one if this node is below it."""

    def spawn(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Run a task that outlasts every change of the level, such as a request. It is cancelled when the node stops."""

    def reading(self, transaction: Transaction | None = None) -> StateView:
        """Return the committed state, or that within a transaction, at the current time.

        Raises:
            Sealed: this node is sealed.
            Unavailable: it is no longer a member.
        """

    def reading_if_unsealed(self) -> StateView | None:
        """Return the committed state, or None. It never raises, so it suits callbacks during a seal or a removal."""

    def writing(self, scope: Scope) -> StateView:
        """Return the state after all proposed entries, for `propose`.

        Raises:
            NotLeader: the scope has ended, or this node does not lead.
        """

    def propose(self, scope: Scope, view: StateView, done: Callable[[ProposalResult], None]) -> None:
        """Propose the changes of a view for work outside requests; raises like `writing` and `ReplicatedState.commit`."""

    async def commit(self, scope: Scope, step: Callable[[StateView], object]) -> bool:
        """Run a step, and commit its changes; return False if that has failed, or is uncertain. Raises like `propose`."""

    async def confirm(self, scope: Scope) -> None:
        """Check, before work of this scope calls an external system, that no other node can have taken over that work.

        Raises:
            Unavailable: the call must not be made.
        """

    def unavailable(self, reason: str) -> Unavailable:
        """Return the error for a request that the cluster could not serve; it names the fault of an external store."""

    def failure(self, error: BaseException, request_id: str = "") -> RequestError:
        """Report an unexpected exception, and return the client's error for it, without the exception's message."""

    def subscribe(self, scope: Scope, event: Event, subscriber: Callable[[], object]) -> None:
        """Call a function at each occurrence of an event, until the scope ends."""

    def publish(self, event: Event) -> None:
        """Call the subscribers of an event. One that fails does not keep the notice from the others."""
