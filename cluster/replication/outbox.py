"""Sends the messages of the *core*, the pure `Raft` object: each on the right connection, and notices with a short delay.

A node has two connections to each peer: *bulk* for large messages, and *control* for small ones, such as heartbeats. A
*notice* is an append without entries, which only tells a follower the commit index. The next append with entries carries
that index, too, and so makes the notice unnecessary.

Rules enforced here:

* Appends and snapshot offers go on the bulk connection, one frame each, before all other messages. So the appends of one
  leader stay in order; one that overtakes another looks like a gap.
* All other messages go on the control connection; those for one peer share a frame.
* A notice waits briefly for an append with entries. It does not wait during a membership change, if the peer has a waiting
  reader, or if the leader does not know yet which entries the peer lacks (see `raft/progress.py` for the states of a peer).
* The core learns of appends and offers that could not be sent; all other lost messages are repeated anyway.

A response that acknowledges a write arrives here only once that write is durable: see `append_jobs.py`.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from conclave.cluster.raft import Message, MessageKind, ProgressState, Raft, Role
from conclave.cluster.transport.frames import Channel, Frame, Messages

MESSAGES_IN_FRAME_MAX: Final = 1024
COMMIT_NOTICE_SECONDS: Final = 0.01
"""How long a new commit index may wait for an append with entries. Reads on the follower do not wait for it."""
EARLY_SECONDS: Final = 0.001
"""Tolerance for early timers: the loop's clock has a limited resolution, and rounds."""

Send = Callable[[int, Channel, Frame], bool]


class Outbox:
    """The sending side of one node.

    Args:
        raft: returns the core, which is replaced when a snapshot is abandoned.
        send: sends a frame to a peer; False if it was dropped.
        may_change: tells whether no membership change is in progress.
    """

    def __init__(self, raft: Callable[[], Raft], send: Send, may_change: Callable[[], bool]) -> None:
        self._raft = raft
        self._send = send
        self._may_change = may_change
        self._loop = asyncio.get_running_loop()
        self._notices: dict[int, Message] = {}  # by peer: its newest waiting notice
        self._held_since_seconds = 0.0  # when the oldest waiting notice was held back, by the loop's clock
        self._is_timer_set = False
        self._is_closed = False

    def send_all(self, messages: Sequence[Message]) -> None:
        """Send the core's messages to their peers."""
        control: dict[int, list[Message]] = {}
        for message in messages:
            if message.kind is MessageKind.APPEND:
                if self._can_wait(message):
                    self._hold_notice(message)
                    continue
                self._notices.pop(message.to, None)  # This append has the commit index, too.
                if not self._send(message.to, Channel.BULK, Messages([message])):
                    self._raft().report_unreachable(message.to)
            elif message.kind is MessageKind.SNAPSHOT:
                if not self._send(message.to, Channel.BULK, Messages([message])):
                    self._raft().report_snapshot(message.to, ok=False)
            else:
                if message.kind is MessageKind.READ_INDEX_RESPONSE:
                    self._send_notice(message.to)  # A reader on that peer waits for the commit index.
                control.setdefault(message.to, []).append(message)
        for peer, batch in control.items():
            for start in range(0, len(batch), MESSAGES_IN_FRAME_MAX):
                self._send(peer, Channel.CONTROL, Messages(batch[start : start + MESSAGES_IN_FRAME_MAX]))

    def _can_wait(self, message: Message) -> bool:
        """Tell whether an APPEND is a notice that may be delayed."""
        raft = self._raft()
        if message.entries or raft.role is not Role.LEADER:
            return False
        if not self._may_change():  # A removed member must learn of its removal while it is still connected.
            return False
        progress = raft.tracker.progress.get(message.to)
        return progress is not None and progress.state is ProgressState.REPLICATE

    def forget_notices(self) -> None:
        """Drop the waiting notices: this node no longer leads, or its core has been replaced."""
        self._notices.clear()

    def close(self) -> None:
        """Stop sending delayed notices."""
        self._is_closed = True

    def _hold_notice(self, message: Message) -> None:
        if not self._notices:
            self._held_since_seconds = self._loop.time()
            self._set_timer(COMMIT_NOTICE_SECONDS)
        self._notices[message.to] = message

    def _set_timer(self, seconds: float) -> None:
        # A running timer is kept: most notices leave before it, and a timer for each would wake the loop for nothing.
        if not self._is_timer_set:
            self._is_timer_set = True
            self._loop.call_later(seconds, self._time_is_up)

    def _time_is_up(self) -> None:
        self._is_timer_set = False
        if not self._notices:
            return
        seconds_left = self._held_since_seconds + COMMIT_NOTICE_SECONDS - self._loop.time()
        if seconds_left > EARLY_SECONDS:  # The timer was set for earlier notices, which have left.
            self._set_timer(seconds_left)
        else:
            self._send_notices()

    def _send_notices(self) -> None:
        if not self._is_closed:
            for peer in list(self._notices):
                self._send_notice(peer)

    def _send_notice(self, peer: int) -> None:
        notice = self._notices.pop(peer, None)
        if notice is not None and not self._send(peer, Channel.BULK, Messages([notice])):
            self._raft().report_unreachable(peer)
