"""Membership changes, as pure functions: they return the next configuration and progress, or raise and change nothing.

A *simple* change alters at most one voter, so any majority before it overlaps any majority after it. All other changes go
through a *joint* configuration, which needs both majorities. A member that stays keeps its progress, whatever its role.

A joint configuration has two *halves*: `outgoing` has the voters before the change, and `incoming` those after it. Outside a
joint configuration, `incoming` has all voters. A *learner* gets the log, but does not vote. A member's *progress* is what the
leader knows of that member's log.

For example, the voters are {1, 2, 3}, and one change adds the voter 4 and makes 3 a learner:

                        incoming     outgoing     learners    learners_next
    `enter_joint`       {1, 2, 4}    {1, 2, 3}    {}          {3}
    `leave_joint`       {1, 2, 4}    {}           {3}         {}

Source: Ongaro's dissertation, chapter 4. The details (idempotent changes, demotion through `learners_next`) follow etcd's
`confchange` package; its test data is used here.
"""

from collections.abc import Callable, Iterable, Mapping

from conclave.cluster.raft.errors import ConfChangeError
from conclave.cluster.raft.messages import (
    NO_NODE,
    ConfChange,
    ConfChangeKind,
    ConfChangeTransition,
    ConfChangeV2,
    ConfState,
)
from conclave.cluster.raft.progress import Progress
from conclave.cluster.raft.tracker import Configuration

Members = tuple[Configuration, dict[int, Progress]]
"""A configuration and the progress of exactly its members."""


def enters_joint(change: ConfChangeV2) -> bool:
    """Tell whether a change goes through a joint configuration."""
    return change.transition is not ConfChangeTransition.AUTO or len(change.changes) > 1


def leaves_joint(change: ConfChangeV2) -> bool:
    """Tell whether a change is the one that leaves a joint configuration."""
    return not change.changes and change.transition is ConfChangeTransition.AUTO


class Changer:
    """Computes the result of one change to a configuration. It alters its own copy, so each change needs a new `Changer`.

    Args:
        progress: of each of its members.
        new_progress: creates the progress of a new member.
    """

    def __init__(
        self,
        configuration: Configuration,
        progress: Mapping[int, Progress],
        new_progress: Callable[[], Progress],
    ) -> None:
        self._before = configuration
        self._incoming = set(configuration.incoming)
        self._outgoing = set(configuration.outgoing)
        self._learners = set(configuration.learners)
        self._learners_next = set(configuration.learners_next)
        self._progress = dict(progress)
        self._new_progress = new_progress

    def apply(self, change: ConfChangeV2) -> Members:
        """Return the members after `change`.

        Raises:
            ConfChangeError: the current configuration does not allow it.
        """
        if leaves_joint(change):
            return self.leave_joint()
        if enters_joint(change):
            return self.enter_joint(change.changes, auto_leave=change.transition is not ConfChangeTransition.EXPLICIT)
        return self.simple(change.changes)

    def simple(self, changes: Iterable[ConfChange]) -> Members:
        """Return the members after changes that alter at most one voter.

        Raises:
            ConfChangeError: the configuration is joint, more than one voter would change, or no voter would remain.
        """
        if self._before.is_joint:
            raise ConfChangeError("can't apply simple config change in joint config")
        self._alter(changes)
        if len(self._incoming ^ self._before.incoming) > 1:
            raise ConfChangeError("more than one voter changed without entering joint config")
        return self._result(auto_leave=False)

    def enter_joint(self, changes: Iterable[ConfChange], *, auto_leave: bool) -> Members:
        """Return the joint configuration of the current members and those after `changes`.

        Raises:
            ConfChangeError: the configuration is already joint, it has no voters, or none would remain.
        """
        if self._before.is_joint:
            raise ConfChangeError("config is already joint")
        if not self._incoming:
            raise ConfChangeError("can't make a zero-voter config joint")
        self._outgoing = set(self._incoming)
        self._alter(changes)
        return self._result(auto_leave=auto_leave)

    def leave_joint(self) -> Members:
        """Return the incoming half, including the learners that waited for this step.

        Raises:
            ConfChangeError: the configuration is not joint.
        """
        if not self._before.is_joint:
            raise ConfChangeError("can't leave a non-joint config")
        self._learners |= self._learners_next
        self._learners_next = set()
        for member in self._outgoing - self._incoming - self._learners:
            del self._progress[member]
        self._outgoing = set()
        return self._result(auto_leave=False)

    def _alter(self, changes: Iterable[ConfChange]) -> None:
        alter = {
            ConfChangeKind.ADD_VOTER: self._add_voter,
            ConfChangeKind.ADD_LEARNER: self._add_learner,
            ConfChangeKind.REMOVE: self._remove,
            ConfChangeKind.UPDATE: self._update,
        }
        for change in changes:
            # The application rejects a change by setting its node to 0.
            if change.node != NO_NODE:
                alter[change.kind](change.node)
        if not self._incoming:
            raise ConfChangeError("removed all voters")

    def _add_voter(self, member: int) -> None:
        self._learners.discard(member)
        self._learners_next.discard(member)
        self._incoming.add(member)
        if member not in self._progress:
            self._progress[member] = self._new_progress()

    def _add_learner(self, member: int) -> None:
        if member in self._learners:
            return
        progress = self._progress.get(member) or self._new_progress()
        self._remove(member)
        # A voter of the outgoing half stays a voter until the joint configuration ends.
        (self._learners_next if member in self._outgoing else self._learners).add(member)
        self._progress[member] = progress

    def _remove(self, member: int) -> None:
        self._incoming.discard(member)
        self._learners.discard(member)
        self._learners_next.discard(member)
        if member not in self._outgoing:
            self._progress.pop(member, None)

    def _update(self, _member: int) -> None:
        """Do nothing: the caller tracks members elsewhere."""

    def _result(self, *, auto_leave: bool) -> Members:
        after = Configuration(
            frozenset(self._incoming),
            frozenset(self._outgoing),
            frozenset(self._learners),
            frozenset(self._learners_next),
            auto_leave,
        )
        check(after, self._progress)
        return after, self._progress


def check(configuration: Configuration, progress: Mapping[int, Progress]) -> None:
    """Assert the invariants of `Configuration`."""
    voters = configuration.incoming | configuration.outgoing
    assert set(progress) == voters | configuration.learners, "a member without progress, or progress without a member"
    assert not configuration.learners & voters, "a learner votes"
    assert configuration.learners_next <= configuration.outgoing, "a future learner is not an outgoing voter"
    assert configuration.is_joint or not configuration.auto_leave, "nothing to leave"


def restore(conf_state: ConfState, new_progress: Callable[[], Progress]) -> Members:
    """Rebuild a stored configuration through the changes that lead to it.

    Raises:
        ConfChangeError: no sequence of changes leads to it.
    """
    members: Members = (Configuration(), {})

    def added(node: int) -> ConfChange:
        return ConfChange(ConfChangeKind.ADD_VOTER, node)

    # These changes lead from the outgoing voters, or from no members if there are none, to the stored configuration.
    incoming = [ConfChange(ConfChangeKind.REMOVE, node) for node in conf_state.voters_outgoing]
    incoming += [added(node) for node in conf_state.voters]
    incoming += [ConfChange(ConfChangeKind.ADD_LEARNER, node) for node in conf_state.learners]
    incoming += [ConfChange(ConfChangeKind.ADD_LEARNER, node) for node in conf_state.learners_next]
    if conf_state.voters_outgoing:  # It is joint: first build the configuration from before the change, voter by voter.
        for node in conf_state.voters_outgoing:
            members = Changer(*members, new_progress).simple([added(node)])
        members = Changer(*members, new_progress).enter_joint(incoming, auto_leave=conf_state.auto_leave)
    else:
        for change in incoming:
            members = Changer(*members, new_progress).simple([change])
    assert members[0].conf_state() == conf_state, "changes do not lead to the stored configuration"
    return members
