"""`relay.py SECONDS ADDRESS=DESCRIPTOR…`: pass IPv4 packets between TUN devices, each after a delay, and in order.

It prints a line when it is ready, and exits at the end of its input. See `network.py`.
"""

import contextlib
import os
import select
import socket
import sys
import time
from collections import deque
from collections.abc import Mapping
from typing import Final

PACKET_BYTES_MAX: Final = 65_535
_DESTINATION: Final = slice(16, 20)  # RFC 791, section 3.1
_INPUT: Final = 0


def relay(devices: Mapping[bytes, int], delay_seconds: float) -> None:
    """Pass each packet to the device of its destination; drop it if there is none."""
    waiting: deque[tuple[float, int, bytes]] = deque()  # limited by the senders' TCP windows
    sources = [_INPUT, *devices.values()]
    while True:
        # Unlike epoll, select takes a timeout below a millisecond.
        ready, _, _ = select.select(sources, [], [], max(0, waiting[0][0] - time.monotonic()) if waiting else None)
        if _INPUT in ready:
            return
        for source in ready:
            packet = os.read(source, PACKET_BYTES_MAX)
            if packet[0] >> 4 == 4 and packet[_DESTINATION] in devices:
                waiting.append((time.monotonic() + delay_seconds, devices[packet[_DESTINATION]], packet))
        while waiting and waiting[0][0] <= time.monotonic():
            _, device, packet = waiting.popleft()
            os.write(device, packet)


def main() -> None:
    """Relay until the end of the input."""
    seconds, *routes = sys.argv[1:]
    devices = {socket.inet_aton(address): int(device) for address, device in (each.split("=") for each in routes)}
    with contextlib.suppress(PermissionError):  # without it, a packet also waits for a core while the nodes are busy
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    print(flush=True)
    with contextlib.suppress(KeyboardInterrupt):
        relay(devices, float(seconds))


if __name__ == "__main__":
    main()
