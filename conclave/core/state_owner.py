"""What the replicated state tells its node, and asks of it."""

from conclave.cluster.replica import NodeState, StateCheck
from conclave.storage.state.transaction import Transaction
from conclave.storage.state.writeset import WriteSet


class Owner:
    """The node to which a state reports (`core/node/vault.py`). This class itself serves a state without a node."""

    def node_state_changed(self, node_state: NodeState, term: int) -> None:
        """Handle a change in consensus."""

    def gate_changed(self) -> None:
        """Handle a change of the gate's `is_open` or `fault`."""

    def state_replaced(self) -> None:
        """Handle a new state, before any response depends on it."""

    def committed(self, milliseconds: float) -> None:
        """Note how long an entry of this node took."""

    def step_ended(self, job: str, began_seconds: float) -> None:
        """Note how long the event loop was busy."""

    def check_write(self, transaction: Transaction, write_set: WriteSet) -> None:
        """Raise `Unavailable` if the cluster's role forbids a change."""

    def store_fault(self) -> str:
        """Return the fault of an external store; empty without one."""
        return ""

    async def confirm_state(self, receiver: int | None, fallback: StateCheck | None) -> bool:
        """Implement `StateMachine.confirm_state`."""
        del receiver
        if fallback is not None:
            await fallback()
        return True
