"""Background work that depends on a key service: repeated after failures, with one log line per cause and minute.

A *key service* is the external system of an automatic seal, such as a cloud's KMS or an HSM.
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable
from typing import Final

from conclave.cluster.errors import ClusterError
from conclave.formats.backoff import backoff_seconds
from conclave.formats.redaction import redacted
from conclave.sdk.errors import RequestError
from conclave.storage.errors import StorageError

log = logging.getLogger(__name__)

RETRY_SECONDS_MIN: Final = 0.25
RETRY_SECONDS_MAX: Final = 5.0
"""The pause doubles after each failure, up to this."""
LOG_AGAIN_SECONDS: Final = 60.0


class Retrying:
    """Runs one piece of work until it succeeds, and again when it is woken.

    Args:
        work: one attempt.
        message: for the log, after a failure.
        interval_seconds: also repeat the work this long after a success; None: never.

    Attributes:
        fault: the reason of the last attempt's failure, as a client may see it; empty after a success.
    """

    def __init__(
        self, work: Callable[[], Awaitable[None]], message: str, interval_seconds: float | None = None
    ) -> None:
        self.fault = ""
        self._work = work
        self._message = message
        self._interval_seconds = interval_seconds
        self._woken = asyncio.Event()
        self._logged_at = 0.0

    def wake(self) -> None:
        """Start another attempt now, or right after the current one."""
        self._woken.set()

    async def run(self) -> None:
        """Work until cancelled."""
        try:
            await self._repeat()
        finally:
            self.fault = ""

    async def _repeat(self) -> None:
        failures = 0
        pause_seconds: float | None  # None waits for `wake` without a limit
        while True:
            self._woken.clear()
            try:
                await self._work()
            except (RequestError, ClusterError, StorageError, OSError) as error:
                self._failed(error)
                failures += 1
                pause_seconds = backoff_seconds(failures, RETRY_SECONDS_MIN, RETRY_SECONDS_MAX)
            else:
                self.fault = ""
                failures = 0
                pause_seconds = self._interval_seconds
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(pause_seconds):
                    await self._woken.wait()

    def _failed(self, error: Exception) -> None:
        reason = str(error) or type(error).__name__
        # The log gets the whole reason. Clients see `fault`: the messages that are meant for them, or the redacted reason.
        fault = ", ".join(error.messages) if isinstance(error, RequestError) and error.messages else redacted(reason)
        now = asyncio.get_running_loop().time()
        if fault != self.fault or now - self._logged_at >= LOG_AGAIN_SECONDS:
            self._logged_at = now
            log.warning(self._message, extra={"reason": reason})
        self.fault = fault
