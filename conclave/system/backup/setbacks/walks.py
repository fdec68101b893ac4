"""Runs long work on the state without blocking the event loop, such as its comparison with a snapshot's copy (`survey.py`).

A *walk* is a generator that yields after each short step of that work. `walk` runs it, and pauses between steps, so that
requests can run. `tolerating` wraps one part of a walk: if the part fails, the report names it, and the other parts go on.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Generator, Iterator
from itertools import chain
from typing import Final

from conclave.core.local_node import LocalNode
from conclave.core.routing.mounts import Mount
from conclave.core.routing.namespaces import ROOT_NAMESPACE, Namespace
from conclave.core.state.view import StateView
from conclave.sdk.cooperative import SECONDS_AT_ONCE
from conclave.storage.errors import Full
from conclave.storage.state.scratch import no_space
from conclave.system.backup.setbacks.report import Kind, Setbacks

log = logging.getLogger(__name__)

STEPS_AT_ONCE: Final = 1024

type Steps = Iterator[Mount | None]
"""A walk. It yields None after a step, or a mount whose engine must be imported before the next step."""


async def walk(node: LocalNode, steps: Generator[Mount | None], on_pause: Callable[[], None] | None = None) -> None:
    """Run a walk to its end, and call `on_pause` before each pause.

    A pause is as long as the work before it, so the walk uses at most half of one core. But while a restore has frozen the
    state, writers wait for the walk, so it then pauses only for one iteration of the event loop.

    Raises:
        Sealed: this node was sealed meanwhile.
    """
    loop = asyncio.get_running_loop()
    live = node.reading()
    began = loop.time()
    with contextlib.closing(steps):
        for count, mount in enumerate(steps, 1):
            if mount is not None and live.is_loading(mount):
                await live.load_engines([mount])
            elif (worked_seconds := loop.time() - began) > SECONDS_AT_ONCE or count % STEPS_AT_ONCE == 0:
                if on_pause is not None:
                    on_pause()
                await asyncio.sleep(0 if node.store.is_frozen else worked_seconds)
            else:
                continue
            node.reading()  # raises after a seal
            began = loop.time()


def tolerating(setbacks: Setbacks, part: str, steps: Steps) -> Generator[Mount | None]:
    """Walk through one part. If that fails, add the part to `setbacks` as not compared."""
    try:
        with no_space():  # It turns the errors of the copy's disk into `Full`.
            yield from steps
    except Full:  # The copy is unusable.
        raise
    except Exception as error:  # noqa: BLE001  # also of a plugin, whose message may quote a secret
        log.warning("cannot compare a part of the state with a snapshot", extra={"error": type(error).__name__})
        setbacks.add(Kind.NOT_COMPARED, part)
    yield None  # Each part counts as a step, even an empty or a failed one.


def all_namespaces(root: StateView) -> Iterator[Namespace]:
    return chain([ROOT_NAMESPACE], root.namespaces.descendants(ROOT_NAMESPACE))
