"""Passes clients' connections between two processes. A message has the number of a listener, and a descriptor.

A message without a descriptor says that a client will connect to that listener again, and should stay with the receiver.
"""

import logging
import socket
from typing import Final

from conclave.api.listener import Listeners

log = logging.getLogger(__name__)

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


def receive(source: socket.socket, listeners: Listeners) -> bool:
    """Give the next connection, if there is one, to its listener; return False if no more will come."""
    try:
        number, received, flags, _ = socket.recv_fds(source, _MESSAGE_BYTES_MAX, 1)
    except BlockingIOError:
        return True
    except ConnectionError:
        return False
    if flags & socket.MSG_CTRUNC:
        log.warning("cannot accept a connection", extra={"reason": "too many open files"})
    elif received:
        accepted = socket.socket(fileno=received[0])
        accepted.set_inheritable(False)
        listeners.adopt(int(number), accepted)
    elif number:
        listeners.expect(int(number))
    return bool(number)
