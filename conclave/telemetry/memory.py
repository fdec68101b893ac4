"""Frees the memory that a process no longer needs: reference cycles, old cache entries, and the C library's free blocks.

Python starts its garbage collector after a number of allocations, so it may never run on a quiet node (`runtime.py`). This
module starts it by time instead:

    a *check*, every 5 seconds   collects the young objects, if the memory in use has changed
    a *round*, every minute      drops unused cache entries, and collects all objects that are not frozen
    a *thaw*, at most hourly     unfreezes all objects and collects them, if the process has grown

A collection pauses the process, for a time that grows with the number of live objects. So after a long pause, these objects
are *frozen* (`gc.freeze`): later collections skip them. Frozen objects are still freed when their last reference goes.

Memory is measured in the *blocks* of Python's allocator (`sys.getallocatedblocks`).
"""

import asyncio
import ctypes
import gc
import itertools
import sys
import time
from collections.abc import Callable
from typing import Final

from conclave.caching import BUDGET

CHECK_SECONDS: Final = 5
CHANGED_BLOCKS_MIN: Final = 10_000
"""A check collects if the number of Python's memory blocks has changed by this much: about a megabyte."""
YOUNG_GENERATIONS: Final = 1
"""Such a check examines only the objects that are newer than the last collection."""
CHECKS_PER_ROUND: Final = 12
"""Each round collects all generations, and drops unused cache entries."""
PAUSE_SECONDS_MAX: Final = 0.02
"""After a longer collection, the remaining objects are frozen."""
THAW_CHECKS_MIN: Final = 720
THAW_GROWTH: Final = 1.25
"""Frozen objects may become cycles, too. So a thaw examines them, if the process has grown by this factor since the last."""
CACHED_BYTES_PER_BLOCK: Final = 64
"""Growing caches are no reason for the long pause of a thaw, so their blocks do not count as growth. This estimates these
blocks from the caches' size. The estimate is rather too high than too low."""

_trim: Final = getattr(ctypes.CDLL(None), "malloc_trim", None)  # other C libraries lack it


async def release_memory(forget_unused: Callable[[], None]) -> None:
    """Run until cancelled; `forget_unused` drops the cache entries."""
    first_blocks = sys.getallocatedblocks()
    blocks = first_blocks  # after the last collection
    thawed_blocks = first_blocks  # after the last thaw, without the caches
    for check in itertools.count(1):
        # With full caches, both `decay` and a collection block the event loop for long, so they run half a period apart.
        await asyncio.sleep(CHECK_SECONDS / 2)
        BUDGET.decay()  # It drops a few random entries of each cache.
        await asyncio.sleep(CHECK_SECONDS / 2)
        is_round = check % CHECKS_PER_ROUND == 0
        if is_round:
            forget_unused()
        cached_blocks = BUDGET.used_bytes // CACHED_BYTES_PER_BLOCK
        has_grown = blocks > (thawed_blocks + cached_blocks) * THAW_GROWTH
        if check % THAW_CHECKS_MIN == 0 and has_grown:
            gc.unfreeze()
            blocks = _collect()
            thawed_blocks = max(first_blocks, blocks - cached_blocks)
        elif is_round:
            blocks = _collect()
        elif abs(sys.getallocatedblocks() - blocks) >= CHANGED_BLOCKS_MIN:
            gc.collect(YOUNG_GENERATIONS)
            blocks = _trimmed()


def _collect() -> int:
    """Collect all generations, and return the number of blocks that remain."""
    began = time.thread_time()
    gc.collect()
    if time.thread_time() - began > PAUSE_SECONDS_MAX:
        gc.freeze()
    return _trimmed()


def _trimmed() -> int:
    """Return free memory to the system, and count the blocks that remain."""
    if _trim is not None:
        _trim(0)
    return sys.getallocatedblocks()
