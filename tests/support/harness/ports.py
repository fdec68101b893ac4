"""Loopback ports that no other test or benchmark on this machine is given.

A process takes its ports from blocks. It owns a block while it has bound the block's first port, so the kernel decides
between processes, and releases the blocks of one that has died. The port of a stopped server stays free for its restart.
"""

import itertools
import os
import random
import socket
import threading
from collections.abc import Iterator

BLOCKS = range(11_000, 32_700, 50)
"""Above the ports that browsers refuse, and below those of outgoing connections."""
OWNED_BLOCKS_MAX = 20
"""A long run releases its oldest block."""


def free_ports(count: int) -> list[int]:
    with _LOCK:
        return list(itertools.islice(_PORTS, count))


def _own_ports() -> Iterator[int]:
    owned: list[int] = []
    while True:
        first, descriptor = _take_block()
        owned.append(descriptor)
        if len(owned) > OWNED_BLOCKS_MAX:
            os.close(owned.pop(0))
        for port in range(first + 1, first + BLOCKS.step):
            if (probe := _bind(port)) is not None:
                os.close(probe)
                yield port


def _take_block() -> tuple[int, int]:
    for first in random.SystemRandom().sample(BLOCKS, len(BLOCKS)):
        if (descriptor := _bind(first)) is not None:
            return first, descriptor
    raise OSError("all blocks of ports are in use")


def _bind(port: int) -> int | None:
    with socket.socket() as bound:
        try:
            bound.bind(("127.0.0.1", port))
        except OSError:
            return None
        return bound.detach()


_LOCK = threading.Lock()
_PORTS = _own_ports()
