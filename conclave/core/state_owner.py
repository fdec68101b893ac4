"""The callbacks from the replicated state (`core/state/state_machine.py`) to the node that owns it."""

from conclave.cluster.replica import NodeState, StateCheck
from conclave.storage.state.transaction import Transaction
from conclave.storage.state.writeset import WriteSet


class Owner:
    """The node to which a state reports; `core/node/vault.py` overrides the methods.

    A state that has no node uses this class itself, which ignores every report and forbids nothing.
    """

    def node_state_changed(self, node_state: NodeState, term: int) -> None:
        """Handle a change of this node's role in consensus, such as from follower to leader."""

    def gate_changed(self) -> None:
        """Handle a change of `is_open` or `fault` in the `StateGate`, which tells whether the node may serve its state."""

    def state_replaced(self) -> None:
        """Handle the replacement of the whole state, before any response depends on the new one."""

    def committed(self, milliseconds: float) -> None:
        """Note, for the metrics, how long a proposal of this node took until it was committed."""

    def step_ended(self, job: str, began_seconds: float) -> None:
        """Note that work such as "apply an entry" has occupied the event loop since this time of the monotonic clock."""

    def check_write(self, transaction: Transaction, write_set: WriteSet) -> None:
        """Raise `Unavailable` if the cluster's role in replication, such as that of a secondary, forbids a change."""

    def store_fault(self) -> str:
        """Return why the external store is failing; empty if it works, or there is none."""
        return ""

    async def confirm_state(self, receiver: int | None, fallback: StateCheck | None) -> bool:
        """Tell whether a copy of the state may be used, after comparing the state with those of other members.

        `StateMachine.confirm_state` in `cluster/replica.py` explains the arguments. Without a node, there is no member
        to ask, so only the `fallback` checks the state.
        """
        del receiver
        if fallback is not None:
            await fallback()
        return True
