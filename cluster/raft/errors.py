"""Errors of the Raft core.

* A `StepError` comes from `Raft.step`, which handles a message of another node. The caller drops and counts that message.
* A `ProposalDropped` concerns a request of this node: the caller may retry.
* A `CorruptLog` concerns this node's disk: the node must stop taking part.
* A `StorageError` goes the other way: the `LogStorage` from which the core reads its log raises it.
"""

from enum import Enum


class RaftError(Exception):
    """Base class of all errors of the core."""


class StepError(RaftError):
    """The message was rejected; nothing has changed."""


class UnknownPeer(StepError):
    """The response comes from a node that is not in the configuration."""


class MalformedMessage(StepError):
    """The message is inconsistent, or addressed to another node."""


class DropReason(Enum):
    """Why a proposal was not accepted."""

    NOT_LEADER = "this node is not the leader"
    REMOVED = "this leader is no longer a member"
    TRANSFERRING = "leadership is being transferred"
    FULL = "too many bytes wait to be committed"


class ProposalDropped(RaftError):
    """The proposal is not in the log and never will be; it is safe to retry."""

    def __init__(self, reason: DropReason) -> None:
        super().__init__(reason.value)
        self.reason = reason


class ConfChangeError(RaftError):
    """The current configuration does not allow the change."""


class CorruptLog(RaftError):
    """The stored log contradicts what this node has acknowledged. An operator must decide what to do with its disk."""


class StorageError(Exception):
    """Base class of the errors of a `LogStorage`."""


class Compacted(StorageError):
    """The requested entries are compacted into the snapshot."""


class NotInLog(StorageError):
    """The requested entries are not stored, or not yet."""


class SnapshotTemporarilyUnavailable(StorageError):
    """No snapshot is available at the moment; retry later."""
