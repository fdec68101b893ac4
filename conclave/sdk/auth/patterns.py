"""Compares many patterns with many strings, such as the bound claims of a role with the groups of a user.

In a pattern, `*` stands for any text. Clients write both lists, and at worst each pattern is compared with each string, which
could block the event loop. So `glob_steps` does the work in small steps. A caller with little work runs them at once, with
`any`; others use `any_cooperatively`, which lets other requests run in between.
"""

import asyncio
import time
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from conclave.formats.globs import matches_glob

STEP_SECONDS: Final = 0.002
"""How long `any_cooperatively` works before it lets other requests run."""


def glob_steps(patterns: Sequence[str], texts: Iterable[str]) -> Iterator[bool]:
    """Yield True for a string that matches a pattern. A False only ends a step, so that the caller can pause."""
    distinct = set(texts)
    yield not distinct.isdisjoint(patterns)  # This decides all patterns without a `*`.
    joined = "\0".join(["", *distinct, ""])
    for pattern in patterns:
        if "*" not in pattern:
            continue
        # Plain searches rule out most patterns, at a fraction of the cost of a match. In `joined`, each string lies between
        # two NULs. So "dev-*-admin" can match only if `joined` contains both NUL + "dev-" and "-admin" + NUL.
        for piece in f"\0{pattern}\0".split("*"):
            yield False
            if piece not in joined:
                break
        else:
            yield from _narrowed_steps(pattern, distinct)


def _narrowed_steps(pattern: str, texts: Iterable[str]) -> Iterator[bool]:
    # Only the strings that contain each literal piece of the pattern get a full match.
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
