"""The health of one node: every part reports its faults here, and everything that shows health reads them here. Pure.

A `Check` that fails is a `Condition` until its part reports that it passes again. Nodes announce their conditions to each
other, so each knows which member is fit to lead (docs/internals/adr/0035-node-health.md).
"""

from collections.abc import Callable, Iterable
from typing import Final

from msgspec import Struct

from conclave.cluster.checks import NODE_CHECKS, Check, Severity

__all__ = ["NODE_CHECKS", "NO_LEADER", "Check", "Condition", "Health", "LeaderWatch", "Severity", "fault_of"]

NO_LEADER: Final = (
    "this node has no connection to a leader; check the other nodes, and the network to their cluster ports"
)


class Condition(Struct, array_like=True, frozen=True):
    """A check that fails. It is sent to other members, so new fields go last. A newer member may send an unknown name."""

    name: str
    severity: Severity
    message: str

    @classmethod
    def of(cls, check: Check, message: str) -> Condition:
        return cls(check.label, check.severity, message)

    def document(self) -> dict[str, str]:
        """Return it as the API shows it."""
        return {"name": self.name, "severity": self.severity.name.lower(), "message": self.message}


class Health:
    """The conditions of this node. Every method runs on the event loop.

    Attributes:
        conditions: the worst first.
    """

    def __init__(self) -> None:
        self.conditions: tuple[Condition, ...] = ()
        self._messages: dict[str, str] = {}
        self._subscribers: list[Callable[[], None]] = []

    def report(self, check: Check, message: str) -> None:
        """Set the result of a check. Repeating a result has no effect.

        Args:
            message: the cause, and what to do; empty if the check passes. Clients without a token can read it.
        """
        if message == self.message(check):
            return
        self._messages[check.label] = message
        conditions = []
        for node_check in NODE_CHECKS:  # The table lists the worst first.
            failure = self.message(node_check)
            if failure:
                conditions.append(Condition.of(node_check, failure))
        self.conditions = tuple(conditions)
        for subscriber in tuple(self._subscribers):
            subscriber()

    def message(self, check: Check) -> str:
        """Return why a check fails; empty if it passes."""
        return self._messages.get(check.label, "")

    @property
    def fault(self) -> str:
        """Why this node is unhealthy; empty if it is healthy."""
        return fault_of(self.conditions)

    def subscribe(self, subscriber: Callable[[], None]) -> None:
        """Call a function after each change of the conditions."""
        self._subscribers.append(subscriber)


class LeaderWatch:
    """Reports a missing connection to the leader, once that has lasted longer than an election may take."""

    def __init__(self, health: Health, seconds_max: float) -> None:
        self._health = health
        self._seconds_max = seconds_max
        self._missing_since: float | None = None

    def observe(self, now: float, *, is_connected: bool, finding: str = "") -> None:
        """Note the state of the connection, at a time of the monotone clock.

        Args:
            finding: the message for a problem that the caller has already identified, such as a member whose release is
                too old. It is reported at once, in place of `NO_LEADER`. Empty if there is none.
        """
        if is_connected:
            self._missing_since = None
        elif self._missing_since is None:
            self._missing_since = now
        missing_seconds = 0.0 if self._missing_since is None else now - self._missing_since
        message = finding
        if not finding and missing_seconds > self._seconds_max:
            message = NO_LEADER
        self._health.report(Check.LEADER_CONNECTION, message)


def fault_of(conditions: Iterable[Condition]) -> str:
    """Return the message of the first condition that makes a node unhealthy; empty if there is none."""
    return next((each.message for each in conditions if each.severity is not Severity.WARNING), "")
