"""The threads of the agent. Each repeats one step, and sleeps until that step's next time or until it is woken.

Two words have their own meaning in the agent. A *worker* is a thread, not a server's worker process. A *step* is one round of
its loop, and may block, for example on a request. Workers notify each other through lists of callbacks, called `followers`:
a sink, which writes the token to a file, adds its `wake` to the followers of auto-auth, and so takes a step after each login.
"""

import logging
import math
import threading
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Final

from conclave.client.errors import CommandError

log = logging.getLogger(__name__)

NEVER: Final = math.inf
"""The result of a step after which nothing is due."""
SLEEP_SECONDS_MAX: Final = 10.0
"""The longest sleep between two steps. Steps are due by the wall clock, because leases also expire while a machine is
suspended. A sleep may not count the time of a suspension, so this limit bounds how late the next step is."""


class Worker:
    """A part of the agent with its own thread."""

    def __init__(self) -> None:
        self._woken = threading.Event()
        self._stepping = threading.Lock()

    def step(self) -> float:
        """Do the work that is due, and return the `time.time()` of the next step. That step may also come earlier.

        Raises:
            CommandError: the agent must exit.
        """
        raise NotImplementedError

    def wake(self) -> None:
        """Request a step; from any thread."""
        self._woken.set()

    def start(self, stepped: Callable[[], object], failed: Callable[[], object]) -> None:
        """Start the thread. It calls `stepped` after each step. If a step raises an error, it calls `failed` and ends."""
        threading.Thread(target=self._run, args=(stepped, failed), name=type(self).__name__, daemon=True).start()

    def halt(self, seconds_max: float) -> bool:
        """Let the current step finish, and allow no further one in the thread; return whether it finished in time."""
        # The lock is never released, so `_run` blocks before its next step.
        return self._stepping.acquire(timeout=seconds_max)

    def _run(self, stepped: Callable[[], object], failed: Callable[[], object]) -> None:
        try:
            while True:
                self._woken.clear()
                with self._stepping:
                    due_at = self.step()
                stepped()
                self._woken.wait(min(due_at - time.time(), SLEEP_SECONDS_MAX))
        except Exception as error:  # noqa: BLE001  (the thread's edge: the agent must not run on without one of its parts)
            log.error("giving up", extra={"reason": described(error)})  # noqa: TRY400  (a traceback could show a secret)
            failed()


def described(error: Exception) -> str:
    """Return an error's message; for an unexpected one only its type and place, as it may quote a secret."""
    if isinstance(error, CommandError):
        return str(error)
    frame = traceback.extract_tb(error.__traceback__)[-1]
    return f"unexpected {type(error).__name__} at {Path(frame.filename).name}:{frame.lineno}"
