"""Autopilot: judges members' health, promotes learners and removes dead members. Pure; the leader acts on the decisions.

While the cluster cannot tolerate a loss (fewer than three voters), a learner becomes a voter as soon as it has caught up. In
a larger cluster, it must first be healthy for the stabilisation time, so that an unstable node never counts for a quorum.

Dead members are removed only if the operator has enabled that, one at a time. The rest must be able to do without the member:
removing a voter leaves at least `min_quorum` voters, never fewer than three, and a healthy majority. So clean-up never costs
a cluster its quorum or its tolerance of one loss.

Source: Vault's integrated storage, autopilot; its names and defaults (`replica.AutopilotRules`).
"""

from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from conclave.cluster.replica import AutopilotRules

TOLERANT_VOTERS: Final = 3
"""With this many voters, one may fail."""
VOTERS_KEPT_MIN: Final = 3
"""Clean-up always leaves this many voters, even if `min_quorum` is lower."""
CAUGHT_UP_ENTRIES: Final = 100
"""A learner at most this far behind the commit index has caught up; under load, it never reaches the very end."""


class Observation(Struct, frozen=True):
    """A leader's observations of one member.

    Attributes:
        may_vote: False for a member that its operator keeps as a learner, which is never promoted.
        match: the index of the last entry known to be on its disk; 0 if none is.
        last_contact_seconds: time since its last message; None: never.
        healthy_seconds: how long it has been healthy without interruption.
        silent_seconds: time without a message, while this node led without interruption.
    """

    raft_id: int
    is_voter: bool
    may_vote: bool
    match: int
    last_contact_seconds: float | None
    healthy_seconds: float
    silent_seconds: float = 0.0


def is_healthy(rules: AutopilotRules, *, match: int, commit: int, last_contact_seconds: float | None) -> bool:
    """Tell whether a member keeps up and was heard from recently."""
    return (
        last_contact_seconds is not None
        and last_contact_seconds <= rules.last_contact_threshold_seconds
        and match + rules.max_trailing_logs >= commit
    )


def choose_promotion(rules: AutopilotRules, members: Sequence[Observation], *, commit: int) -> int:
    """Return the Raft id of the learner to promote, or 0. Of several that are ready, the lowest id comes first."""
    is_tolerant = sum(member.is_voter for member in members) >= TOLERANT_VOTERS
    needed_seconds = rules.server_stabilization_time_seconds if is_tolerant else 0.0
    for member in sorted(members, key=lambda member: member.raft_id):
        is_candidate = not member.is_voter and member.may_vote
        is_stable = member.healthy_seconds >= needed_seconds
        if is_candidate and is_stable and has_caught_up(rules, member, commit=commit):
            return member.raft_id
    return 0


def has_caught_up(rules: AutopilotRules, member: Observation, *, commit: int) -> bool:
    """Tell whether a learner could vote without delaying the others."""
    return (
        member.match > 0
        and member.match + CAUGHT_UP_ENTRIES >= commit
        and is_healthy(rules, match=member.match, commit=commit, last_contact_seconds=member.last_contact_seconds)
    )


def choose_removal(rules: AutopilotRules, members: Sequence[Observation], *, commit: int) -> int:
    """Return the Raft id of the dead member to remove, or 0. The one that has been silent longest comes first."""
    if not rules.cleanup_dead_servers:
        return 0
    threshold_seconds = rules.dead_server_last_contact_threshold_seconds
    dead = [member for member in members if member.silent_seconds > threshold_seconds]
    for member in sorted(dead, key=lambda member: (-member.silent_seconds, member.raft_id)):
        remaining_voters = [other for other in members if other.is_voter and other is not member]
        if member.is_voter and len(remaining_voters) < max(rules.min_quorum, VOTERS_KEPT_MIN):
            continue
        if _is_majority_healthy(rules, remaining_voters, commit=commit):
            return member.raft_id
    return 0


def _is_majority_healthy(rules: AutopilotRules, voters: Sequence[Observation], *, commit: int) -> bool:
    healthy = [
        is_healthy(rules, match=voter.match, commit=commit, last_contact_seconds=voter.last_contact_seconds)
        for voter in voters
    ]
    return 2 * sum(healthy) > len(voters)
