"""Revokes the leases that end before their stored expiry, because the cluster's time has missed a pause.

If all nodes are paused for an hour, the wall clock jumps, but the cluster's time does not. That jump is recorded as a *step*
of the clock (`cluster/clock_steps.py`), and each lease from before it ends an hour early. Once an operator has accepted the
step, this module revokes those leases.

The expiry table, which has the leases in the order of their stored expiry, stays as it is. Each step has a cursor in that
table. The cursor runs ahead of the cluster's time by the length of its step and all later ones. With steps of 60 and then
10 minutes, the first cursor runs 70 minutes ahead, and finds the ended leases from before the first step. It passes over
younger leases that have not ended yet. The second runs 10 minutes ahead, and finds those from between the two steps.

A lease whose namespace is sealed when the cursor passes is left to the next leader, or to its stored expiry.
"""

from conclave.cluster.clock_steps import Steps, length_since_ns
from conclave.core.leases.revocation import revoke_lease
from conclave.core.leases.store import LeaseRecord, leases_of
from conclave.core.routing.namespaces import namespace_id_in
from conclave.core.state.clock import accepted_steps
from conclave.core.state.view import StateView


class SteppedExpiry:
    """The cursors of one leader."""

    def __init__(self) -> None:
        self._steps: Steps = ()
        self._cursors: dict[int, bytes] = {}  # by the time of a step: the storage key to go on at; b"" is the first row

    def step(self, view: StateView, limit: int) -> int:
        """Do one round of background work: examine at most `limit` leases, and return their number."""
        if (steps := accepted_steps(view)) != self._steps:
            self._steps = steps
            self._cursors = {at_ns: b"" for at_ns, _ in steps}
        for at_ns, cursor in self._cursors.items():
            until_ns = view.now_ns + length_since_ns(steps, at_ns - 1)  # `- 1` includes this step itself
            if rows := view.expiry.due(until_ns, limit, cursor=cursor):
                leases, _ = leases_of(view).due(until_ns, limit, cursor=cursor)  # those of the same rows
                for lease in leases:
                    self._revoke_if_ended(view.above(namespace_id_in(lease.id)), lease)
                if not view.transaction.has_changes:  # A commit may fail, so changed rows are examined again.
                    _, last_key, _ = rows[-1]
                    self._cursors[at_ns] = last_key + b"\0"  # the least key after it
                return len(rows)
        return 0

    def _revoke_if_ended(self, view: StateView, lease: LeaseRecord) -> None:
        missed_ns = length_since_ns(self._steps, lease.granted_ns)
        if not view.is_sealed and lease.expires_ns - missed_ns <= view.now_ns:
            revoke_lease(view, lease)
