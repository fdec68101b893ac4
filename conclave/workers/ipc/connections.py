"""Passes clients' connections between two processes. A message has the number of a listener, and a descriptor.

A message without a descriptor says that a client will connect to that listener again, and should stay with the receiver.
"""

import errno
import socket
from collections.abc import Callable
from typing import Final

from conclave.api.listener import Listeners
from conclave.api.load.capacity import Intake

_MESSAGE_BYTES_MAX: Final = 8


def send(to: socket.socket, listener: int, descriptor: int | None) -> bool:
    """Pass a connection on; return False if the other process cannot take one at the moment."""
    try:
        if descriptor is None:
            to.send(b"%d" % listener)
        else:
            socket.send_fds(to, [b"%d" % listener], [descriptor])
    except OSError:
        return False
    return True


def receive(
    source: socket.socket,
    listeners: Listeners,
    *,
    ended: Callable[[], None] = lambda: None,
    arrived: Callable[[], object] = lambda: None,
) -> Intake:
    """Give connections to their listeners while this process has room.

    Args:
        ended: called when no more will come.
        arrived: called after each one.
    """

    def take() -> None:
        if _receive_one(source, listeners):
            arrived()
        else:
            intake.stop()
            ended()

    intake = Intake(listeners.capacity, source, take)
    return intake


def _receive_one(source: socket.socket, listeners: Listeners) -> bool:
    try:
        number, received, flags, _ = socket.recv_fds(source, _MESSAGE_BYTES_MAX, 1)
    except ConnectionError:
        return False
    if flags & socket.MSG_CTRUNC:
        raise OSError(errno.EMFILE, "too many open files")
    if received:
        accepted = socket.socket(fileno=received[0])
        accepted.set_inheritable(False)
        listeners.adopt(int(number), accepted)
    elif number:
        listeners.expect(int(number))
    return bool(number)
