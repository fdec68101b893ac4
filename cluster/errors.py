"""Errors of the consensus package, as seen by the packages above it."""


class ClusterError(Exception):
    """Base class of all errors of this package."""


class NotLeader(ClusterError):
    """This node is not the leader; call the leader, or wait for one."""


class Overloaded(ClusterError):
    """Too many requests are in progress; try again later. Nothing was proposed."""


class Unreachable(ClusterError):
    """The other node could not be reached, or did not respond in time; the outcome is unknown."""


class NoQuorum(ClusterError):
    """No majority confirmed in time. Nothing was read; a change may still happen if the message says so."""


class CannotListen(ClusterError):
    """The cluster address is not available; try again once it is free. Nothing was changed."""


class JoinRejected(ClusterError):
    """The cluster rejected this node; the message says why. Nothing was changed."""


class NotAlone(ClusterError):
    """This operation requires a cluster of one node, but there are other members. Nothing was changed."""


class RemovalRejected(ClusterError):
    """This member cannot be removed or demoted; the message says why. Nothing was changed."""


class SignedAddressRejected(ClusterError):
    """A node's signed address was rejected; the message says why. Nothing was changed."""


class RecoveryRejected(ClusterError):
    """This node cannot form a cluster of its own; the message says why. Nothing was changed."""


class WrongDirectory(ClusterError):
    """The data directory belongs to another node."""


class DiskFailed(ClusterError):
    """A required write failed; the content of the disk is unknown until a restart."""
