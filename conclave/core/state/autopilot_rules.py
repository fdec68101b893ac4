"""The rules of autopilot: how the leader assesses, promotes and removes members. Operators set them in the replicated state.

The record is encrypted like any other, so only unsealed nodes can read it. Every such node passes the rules to its own
part in the cluster, so each leader uses the same ones. `cluster/membership/autopilot.py` applies them.

Source: Vault's page "/sys/storage/raft/autopilot"; messages recorded from a real server.
"""

from typing import Any, Final

import msgspec

from conclave.cluster.replica import AutopilotRules
from conclave.core.state.local_records import AUTOPILOT_RULES
from conclave.core.state.view import AREA_CLUSTER, StateView
from conclave.sdk.errors import InvalidRequest

MIN_QUORUM_MIN: Final = 3
"""The smallest `min_quorum` that allows the removal of dead members."""
DEAD_SECONDS_MIN: Final = 60
"""The shortest time without contact after which a member counts as dead."""


def read_rules(view: StateView) -> AutopilotRules:
    return view.area(AREA_CLUSTER).get(AUTOPILOT_RULES, AutopilotRules) or AutopilotRules()


def change_rules(view: StateView, changes: dict[str, Any]) -> None:
    """Replace some of the rules.

    Args:
        view: of a writing transaction.
        changes: fields of `AutopilotRules` and their new values.

    Raises:
        InvalidRequest: the resulting rules contradict each other.
    """
    rules = msgspec.structs.replace(read_rules(view), **changes)
    _check(rules)
    view.area(AREA_CLUSTER).put(AUTOPILOT_RULES, rules)


def _check(rules: AutopilotRules) -> None:
    for name in ("max_trailing_logs", "min_quorum"):
        if getattr(rules, name) < 0:
            raise InvalidRequest(f"{name} must not be negative")
    if not rules.cleanup_dead_servers:
        return
    if rules.min_quorum < MIN_QUORUM_MIN:
        raise InvalidRequest(
            "min_quorum must be set when cleanup_dead_servers is set and it should at least be 3; "
            f"cleanup_dead_servers: true, min_quorum: {rules.min_quorum:#x}"
        )
    if rules.dead_server_last_contact_threshold_seconds < DEAD_SECONDS_MIN:
        raise InvalidRequest(
            "dead_server_last_contact_threshold should not be set to less than 1m; "
            f"received: {rules.dead_server_last_contact_threshold_seconds:g}"
        )
