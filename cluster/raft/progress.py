"""A leader's view of one peer, and the flow control of messages to it.

A peer is in one of three states. *Probe*: the leader does not know where the logs match; it sends one message with entries,
then waits for a response or a heartbeat response. *Replicate*: entries are sent ahead of the responses, until the
unacknowledged messages fill a *window* (`Inflights`). *Snapshot*: a snapshot is being sent, and no entries.

Rules: `match < next` always holds. `match` never decreases. An outdated response changes nothing.

Source: the design notes of etcd's `tracker` package.
"""

from collections import deque
from enum import Enum


class ProgressState(Enum):
    """How entries are sent to a peer."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


class Inflights:
    """The window of unacknowledged messages with entries: last index and payload bytes of each.

    Full when the number of messages or their bytes reach the limit.
    """

    __slots__ = ("_bytes", "_max_bytes", "_max_messages", "_sent")

    def __init__(self, max_messages: int, max_bytes: int) -> None:
        self._sent: deque[tuple[int, int]] = deque()
        self._bytes = 0
        self._max_messages = max_messages
        self._max_bytes = max_bytes

    def __len__(self) -> int:
        return len(self._sent)

    @property
    def is_full(self) -> bool:
        return len(self._sent) >= self._max_messages or self._bytes >= self._max_bytes

    def add(self, last_index: int, size: int) -> None:
        """Add a message whose last entry is `last_index`."""
        assert not self.is_full, "a message was sent through a full window"
        self._sent.append((last_index, size))
        self._bytes += size

    def free_up_to(self, index: int) -> None:
        """Remove the messages whose last entry is at or before `index`."""
        sent = self._sent
        while sent and sent[0][0] <= index:
            self._bytes -= sent.popleft()[1]

    def reset(self) -> None:
        """Empty the window."""
        self._sent.clear()
        self._bytes = 0


class Progress:
    """The leader's view of one peer.

    Attributes:
        match: the last index known to be stored on the peer.
        next: the next index to send; the entries between were already sent.
        state: probe, replicate or snapshot.
        pending_snapshot: its index, in state snapshot.
        recently_active: the peer has responded since the leader last checked that it reaches a quorum (CheckQuorum).
        flow_paused: in probe: a message is unacknowledged; in replicate: the window is full.
        sent_commit: the highest commit index sent to the peer.
        inflights: the window.
    """

    __slots__ = (
        "flow_paused",
        "inflights",
        "match",
        "next",
        "pending_snapshot",
        "recently_active",
        "sent_commit",
        "state",
    )

    def __init__(self, next_index: int, inflights: Inflights, *, match: int = 0, recently_active: bool = False) -> None:
        self.match = match
        self.next = next_index
        self.state = ProgressState.PROBE
        self.pending_snapshot = 0
        self.recently_active = recently_active
        self.flow_paused = False
        self.sent_commit = 0
        self.inflights = inflights

    def become_probe(self) -> None:
        """Search for the last match of the logs; after a snapshot, start after it."""
        behind_snapshot = self.pending_snapshot + 1 if self.state is ProgressState.SNAPSHOT else 0
        self._reset(ProgressState.PROBE)
        self.next = max(self.match + 1, behind_snapshot)
        self.sent_commit = min(self.sent_commit, self.next - 1)

    def become_replicate(self) -> None:
        """Send entries ahead of the responses, from the last match on."""
        self._reset(ProgressState.REPLICATE)
        self.next = self.match + 1

    def become_snapshot(self, index: int) -> None:
        """Wait for a snapshot of `index`."""
        self._reset(ProgressState.SNAPSHOT)
        self.pending_snapshot = index
        self.next = index + 1
        self.sent_commit = index

    def _reset(self, state: ProgressState) -> None:
        self.flow_paused = False
        self.pending_snapshot = 0
        self.state = state
        self.inflights.reset()

    def sent_entries(self, count: int, size: int) -> None:
        """Record that a message with `count` entries of `size` payload bytes was sent, starting at `next`."""
        if self.state is ProgressState.REPLICATE:
            if count:
                self.next += count
                self.inflights.add(self.next - 1, size)
            # A heartbeat response clears `flow_paused` even if the window is still full. The leader then sends a message
            # without entries, and must pause again. So this line also runs if `count` is 0.
            self.flow_paused = self.inflights.is_full
        elif count:
            assert self.state is ProgressState.PROBE, "entries were sent while a snapshot is under way"
            self.flow_paused = True

    def may_lack_commit(self, commit: int) -> bool:
        """Tell whether sending this commit index could advance the peer's.

        A peer commits only entries that it has. If it was told a commit index that covers all entries sent to it, up to
        `next - 1`, a higher one changes nothing.
        """
        return commit > self.sent_commit and self.sent_commit < self.next - 1

    def maybe_update(self, index: int) -> bool:
        """Record that the peer stores everything up to `index`; return False if that was known."""
        if index <= self.match:
            return False
        self.match = index
        self.next = max(self.next, index + 1)
        self.flow_paused = False
        return True

    def maybe_decrease(self, rejected: int, hint: int) -> bool:
        """Move `next` back after the peer has rejected a message; return False if that rejection is outdated.

        Args:
            rejected: the index just before the entries of that message. The peer's log does not match there.
            hint: the highest index at which the logs may still match.
        """
        if self.state is ProgressState.REPLICATE:
            if rejected <= self.match:
                return False
            self.next = self.match + 1
        else:
            if self.next - 1 != rejected:  # Only the response to the latest probe counts.
                return False
            self.next = max(min(rejected, hint + 1), self.match + 1)
            self.flow_paused = False
        self.sent_commit = min(self.sent_commit, self.next - 1)
        return True

    @property
    def is_paused(self) -> bool:
        return self.state is ProgressState.SNAPSHOT or self.flow_paused
