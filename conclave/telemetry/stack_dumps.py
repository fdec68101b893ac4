"""The current activity of a slow process, for operators: the stacks of its threads and tasks.

Only file names, functions and line numbers, because values could be secret. Equal stacks are logged once, with their number,
because a busy server has thousands of tasks waiting at the same line.
"""

import asyncio
import logging
import sys
import threading
from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import PurePath
from types import CodeType, FrameType
from typing import Any, Final, NamedTuple

from conclave.telemetry import logs

log = logging.getLogger(__name__)

STACKS_MAX: Final = 200
"""Limit of different stacks: a few thousand lines."""
FRAMES_MAX: Final = 50
"""Limit of calls per stack, the innermost ones."""

_Place = tuple[str, int, str]  # file, line, function


class _Attributes(NamedTuple):
    """The names of the attributes in which a suspended object has its frame, and the object that it waits for."""

    frame: str
    awaited: str


_SUSPENDED: Final = (
    _Attributes("cr_frame", "cr_await"),  # a coroutine
    _Attributes("gi_frame", "gi_yieldfrom"),  # a generator
    _Attributes("ag_frame", "ag_await"),  # an asynchronous generator
)
_dumping: Final = threading.Lock()


def log_stacks(running: FrameType | None) -> None:
    """Log each different stack, innermost call last.

    Args:
        running: the frame at which a signal interrupted this thread.
    """
    # The next signal can interrupt this handler. Nested dumps would end in a `RecursionError` in the interrupted code.
    if not _dumping.acquire(blocking=False):
        return
    try:
        for who, stack in stacks(running):
            logs.say(log, who, stack=" > ".join(f"{file}:{line} {function}" for file, line, function in stack))
    finally:
        _dumping.release()


def stacks(running: FrameType | None) -> Iterator[tuple[str, Iterable[_Place]]]:
    """Yield threads, then tasks, each with its stack."""
    names = {thread.ident: thread.name for thread in threading.enumerate()}
    for identity, frame in sys._current_frames().items():  # noqa: SLF001  (documented, despite its name)
        # This thread's current frame is that of the dump itself, so the interrupted frame is shown instead.
        is_here = identity == threading.get_ident()
        yield f"thread {names.get(identity, identity)}", _called(running if is_here else frame)
    counts = Counter(tuple(_awaited(task.get_coro())) for task in asyncio.all_tasks())
    for stack, count in counts.most_common(STACKS_MAX):
        yield "1 task" if count == 1 else f"{count} tasks", stack
    if len(counts) > STACKS_MAX:
        yield f"{len(counts) - STACKS_MAX} more stacks of tasks", ()


def _called(frame: FrameType | None) -> list[_Place]:
    """Return a thread's stack, outermost call first."""
    places: list[_Place] = []
    while frame is not None and len(places) < FRAMES_MAX:
        places.append(_place(frame.f_code, frame.f_lineno))
        frame = frame.f_back
    return places[::-1]


def _awaited(coroutine: Any) -> Iterator[_Place]:
    """Yield the position of a suspended coroutine, and of the objects it waits for."""
    for _ in range(FRAMES_MAX):
        attributes = next((names for names in _SUSPENDED if hasattr(coroutine, names.frame)), None)
        if attributes is None:
            return
        frame = getattr(coroutine, attributes.frame)
        if frame is not None:
            yield _place(frame.f_code, frame.f_lineno)
        coroutine = getattr(coroutine, attributes.awaited)


def _place(code: CodeType, line: int) -> _Place:
    return "/".join(PurePath(code.co_filename).parts[-2:]), line, code.co_qualname
