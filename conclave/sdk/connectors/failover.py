"""How the addresses of one external system share the time of a request.

An address that does not respond must not use up the whole time before the others are tried.
"""

import time
from collections.abc import Iterator, Sequence
from typing import Final

from conclave.sdk.connectors.deadlines import seconds_left

FAILOVER_SECONDS: Final = 4.0
"""How long a silent address delays the next one."""


def in_turn(addresses: Sequence[str]) -> Iterator[tuple[str, float]]:
    """Yield each address with the seconds in which it must respond. The caller stops at the first that does.

    The time until the caller asks for the next address tells how the attempt has failed. An address that failed early, as
    with a refused connection, is given up. One that has used up its seconds may just be slow. Such addresses come again at
    the end, and share the remaining time.
    """
    if len(addresses) == 1:
        yield addresses[0], seconds_left()
        return
    slow = []
    for address in addresses:
        seconds = min(FAILOVER_SECONDS, seconds_left() / len(addresses))
        began = time.monotonic()
        yield address, seconds
        if time.monotonic() - began >= seconds * 0.9:  # Timers can fire slightly early.
            slow.append(address)
    for retried_count, address in enumerate(slow):
        yield address, seconds_left() / (len(slow) - retried_count)
