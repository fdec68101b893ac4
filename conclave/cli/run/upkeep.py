"""While `conclave run` runs a program, renews its token and leases, and reads its secrets again for -watch.

Renewals follow the agent's rules (`conclave/agent/leases.py`). A *reading* is the latest result of one -path (`sources.py`).
A failure never removes a reading: the program keeps running.

The token and each -path have a thread, so that a slow request delays no other.
The threads are the agent's `Worker`s (`conclave/agent/threads.py`): `step` does the work that is due, and returns the Unix
time of its next call, or `NEVER`.
"""

import logging
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, override

from conclave.agent.errors import is_final
from conclave.agent.intervals import current_seconds
from conclave.agent.leases import Lease, lease_of, look_up, renewed
from conclave.agent.mounts import STATIC_SECTIONS
from conclave.agent.threads import NEVER, Worker
from conclave.agent.upstream import TlsContextCache, Upstream
from conclave.cli.run.sources import Reading, Sources
from conclave.client.errors import NEEDS_APPROVAL, CommandError
from conclave.client.http_proxy import proxy_for

log = logging.getLogger(__name__)

RETRY_SECONDS: Final = 2.0
HALT_SECONDS_MAX: Final = 5.0
"""How long the exit waits for a read in flight, whose lease it must revoke."""


@contextmanager
def upkeep(sources: Sources, watch_seconds: float) -> Iterator[None]:
    """Renew the token and the leases during a block. Unless `watch_seconds` is 0, also read the secrets again."""
    logging.basicConfig(format="Warning: %(message)s: %(reason)s")
    settings = sources.client.settings
    proxy = proxy_for(settings.address, dict(settings.proxy_variables))
    upstream = Upstream(TlsContextCache(settings), keeps_alive=False, proxy=proxy)
    secrets = [_Secret(sources, position, upstream, watch_seconds) for position in range(len(sources.readings))]
    for worker in (_Token(upstream), *secrets):
        worker.start(stepped=lambda: None, failed=lambda: None)
    try:
        yield
    finally:
        for secret, reading in zip(secrets, sources.readings, strict=True):
            secret.halt(HALT_SECONDS_MAX if reading.lease_id else 0)


class _Token(Worker):
    """Renews the token, because leases expire with the token that has obtained them."""

    def __init__(self, upstream: Upstream) -> None:
        super().__init__()
        self._upstream = upstream
        self._lease: Lease | None = None  # After the lookup, None means that there is nothing to renew.
        self._is_looked_up = False

    @override
    def step(self) -> float:
        token = self._upstream.settings.token
        now = time.time()
        if not self._is_looked_up:
            try:
                self._lease = lease_of(look_up(self._upstream, token), token, now)
            except CommandError as error:
                if not is_final(error):
                    return now + RETRY_SECONDS
                log.warning("the token is not renewed", extra={"reason": str(error)})
            self._is_looked_up = True
        if self._lease and now >= self._lease.due_at:
            self._lease = _renewed_or_warn(self._lease, self._upstream, "the token")
        return self._lease.due_at if self._lease else NEVER


class _Secret(Worker):
    """Keeps one -path current. It renews the lease as long as possible; with -watch, it then reads the path again.

    Attributes:
        _lease: None if the secret has no lease, or the lease cannot be renewed further.
        _read_at: the time of the next read, which only applies while `_lease` is None.
        _failure: the error of the last read, so that the same warning is not repeated.
    """

    _lease: Lease | None
    _read_at: float
    _failure: str

    def __init__(self, sources: Sources, position: int, upstream: Upstream, watch_seconds: float) -> None:
        super().__init__()
        self._sources = sources
        self._position = position
        self._upstream = upstream
        self._watch_seconds = watch_seconds
        self._adopt(sources.readings[position])

    @override
    def step(self) -> float:
        reading = self._sources.readings[self._position]
        if self._lease and time.time() >= self._lease.due_at:
            self._lease = _renewed_or_warn(self._lease, self._upstream, f"the lease of {reading.place.shown}")
        if not self._lease and time.time() >= self._read_at:
            try:
                self._adopt(self._sources.read_again(self._position))
            except CommandError as error:
                # A read that needs an approval is not repeated: OpenBao would store a request for approval each time.
                needs_approval = NEEDS_APPROVAL in str(error)
                self._read_at = NEVER if needs_approval else time.time() + self._watch_seconds
                if str(error) != self._failure:
                    self._failure = str(error)
                    log.warning("the program keeps its values", extra={"reason": " ".join(self._failure.split())})
        return self._lease.due_at if self._lease else self._read_at

    def _adopt(self, reading: Reading) -> None:
        self._failure = ""
        self._lease = lease_of(reading.response, self._upstream.settings.token, reading.read_at)
        self._read_at = reading.read_at + self._pause_seconds(reading)

    def _pause_seconds(self, reading: Reading) -> float:
        """Return the time from a reading to the next read of its path."""
        if not self._watch_seconds:
            return NEVER
        if self._lease:
            return 0  # `step` reads the path again as soon as the lease cannot be renewed.
        if reading.place.is_kv or reading.place.key.partition("/")[0] in STATIC_SECTIONS:
            return self._watch_seconds
        # Other paths may create a new value with each read, so the value's own lifetime decides, and not -watch.
        return current_seconds(reading.response, reading.read_at, is_static=False)


def _renewed_or_warn(lease: Lease, upstream: Upstream, name: str) -> Lease | None:
    longer = renewed(lease, upstream)
    if longer is None:
        seconds = max(lease.ends_at - time.time(), 0)
        log.warning("no further renewal", extra={"reason": f"{name} expires within {seconds:.0f}s"})
    return longer
