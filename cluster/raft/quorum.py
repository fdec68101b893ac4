"""Majorities and joint majorities, as pure functions: the index that they hold, and the result of a vote.

While several voters change at once, the configuration is *joint*. It has two *halves*: the new voters (`incoming`) and the
former ones (`outgoing`). Every decision then needs a majority of each half. An empty half agrees to everything, so a joint
configuration with an empty half equals the other half. Learners, the members without a vote, do not count.

Source: Ongaro's dissertation, sections 3.5, 3.6 and 4.3; the empty half as in etcd's `quorum` package.
"""

from collections.abc import Collection, Mapping
from enum import Enum
from typing import Final

UNLIMITED_INDEX: Final = 2**64 - 1
"""The index that a half without voters holds. It is the highest possible one, so that only the other half sets a limit."""


class VoteResult(Enum):
    """The state of an election."""

    PENDING = "pending"
    LOST = "lost"
    WON = "won"


def committed_index(voters: Collection[int], held: Mapping[int, int]) -> int:
    """Return the highest index that a majority of `voters` holds; a voter missing from `held` holds nothing.

    For example, if four voters hold 5, 7, 8 and 9, the result is 7, which three of them hold. Without voters, the result is
    `UNLIMITED_INDEX`.
    """
    if not voters:
        return UNLIMITED_INDEX
    indexes = sorted([held.get(voter, 0) for voter in voters])
    return indexes[(len(indexes) - 1) // 2]


def joint_committed_index(incoming: Collection[int], outgoing: Collection[int], held: Mapping[int, int]) -> int:
    """Return the highest index that both majorities hold."""
    if not outgoing:
        return committed_index(incoming, held)
    return min(committed_index(incoming, held), committed_index(outgoing, held))


def vote_result(voters: Collection[int], votes: Mapping[int, bool]) -> VoteResult:
    """Return the decision of a majority of `voters`; a voter missing from `votes` has not responded."""
    if not voters:
        return VoteResult.WON
    needed = len(voters) // 2 + 1
    granted = sum(1 for voter in voters if votes.get(voter) is True)
    missing = sum(1 for voter in voters if voter not in votes)
    if granted >= needed:
        return VoteResult.WON
    return VoteResult.PENDING if granted + missing >= needed else VoteResult.LOST


def joint_vote_result(incoming: Collection[int], outgoing: Collection[int], votes: Mapping[int, bool]) -> VoteResult:
    """Return the joint decision of both majorities: both must win, and losing one loses the vote."""
    first = vote_result(incoming, votes)
    if not outgoing:
        return first
    second = vote_result(outgoing, votes)
    if first is second:
        return first
    return VoteResult.LOST if VoteResult.LOST in (first, second) else VoteResult.PENDING
