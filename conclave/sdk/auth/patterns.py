"""Compares many patterns with many strings, such as the bound claims of a role with the groups of a user.

Clients write both, and the worst case is their product. So the work comes in small steps. A caller with little work runs them
at once, with `any`; others use `any_cooperatively`, which lets other requests run in between.
"""

import asyncio
import time
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from conclave.formats.globs import matches_glob

STEP_SECONDS: Final = 0.002


def glob_steps(patterns: Sequence[str], texts: Iterable[str]) -> Iterator[bool]:
    """Yield after each step whether it has found a string that matches a pattern."""
    distinct = set(texts)
    yield not distinct.isdisjoint(patterns)
    joined = "\0".join(["", *distinct, ""])
    for pattern in patterns:
        if "*" not in pattern:
            continue
        # Plain searches rule out most patterns and strings, at a fraction of the cost of a match.
        for piece in f"\0{pattern}\0".split("*"):
            yield False
            if piece not in joined:
                break
        else:
            yield from _narrowed_steps(pattern, distinct)


def _narrowed_steps(pattern: str, texts: Iterable[str]) -> Iterator[bool]:
    for piece in filter(None, pattern.split("*")):
        texts = [text for text in texts if piece in text]
        yield False
    yield from (matches_glob(pattern, text) for text in texts)


async def any_cooperatively(steps: Iterable[bool]) -> bool:
    """Whether a step finds a match."""
    deadline_seconds = time.monotonic() + STEP_SECONDS
    for is_found in steps:
        if is_found:
            return True
        if time.monotonic() > deadline_seconds:
            await asyncio.sleep(0)
            deadline_seconds = time.monotonic() + STEP_SECONDS
    return False
