"""When a token ends by the wall clock, after steps that the cluster's time has missed (`cluster/clock_steps.py`).

This decides only whether a token is accepted. Revocation goes by the cluster's time until an operator accepts the steps.
"""

from msgspec import structs

from conclave.cluster.clock_steps import Steps, length_since_ns
from conclave.core.routing.namespaces import namespace_id_in
from conclave.core.state.clock import steps_of
from conclave.core.state.view import AREA_TOKENS, StateView
from conclave.core.tokens.store import ANCESTORS_MAX, NEVER_NS, TokenRecord


def unless_ended(view: StateView, record: TokenRecord | None) -> TokenRecord | None:
    """Return a token that is valid by the cluster's time; None if it has ended by the wall clock."""
    steps = steps_of(view)
    return None if record is None or (steps and chain_end_ns(view, record, steps) <= view.now_ns) else record


def chain_end_ns(view: StateView, record: TokenRecord, steps: Steps) -> int:
    """Return the cluster's time at which a valid token or one of its ancestors ends, or `NEVER_NS`."""
    until_ns = NEVER_NS
    for _ in range(ANCESTORS_MAX):
        if record.expires_ns:
            until_ns = min(until_ns, record.expires_ns - length_since_ns(steps, record.granted_ns))
        if not record.parent:
            break
        parent = view.above(namespace_id_in(record.parent)).area(AREA_TOKENS).recall(record.parent, TokenRecord)
        if parent is None or parent.is_released:
            break
        record = parent
    return until_ns


def by_wall_clock(view: StateView, record: TokenRecord) -> TokenRecord:
    """Return a token's times as if the cluster's time had missed nothing. The result must not be stored."""
    if not (steps := steps_of(view)):
        return record
    missed_ns = length_since_ns(steps, record.granted_ns)
    return structs.replace(
        record,
        created_ns=record.created_ns - length_since_ns(steps, record.arrived_ns),
        renewed_ns=record.renewed_ns and record.renewed_ns - missed_ns,
        expires_ns=record.expires_ns and record.expires_ns - missed_ns,
    )
