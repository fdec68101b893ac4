"""Finds the snapshots of an archive that still exist, but can no longer be read.

A *base* is a snapshot that a restore starts from. It is *offered* if the archive's status shows its times as restorable;
`status.py` has the other terms. A listing of the bucket shows neither a disabled KMS key nor a lost right to read. So each
*sample* reads one byte of a few bases, which take turns.

It takes hours until every base has had its turn. So each sample also includes the oldest base, which a retired key affects
first, and the newest, which a disaster needs. A new writer of the archive reads all bases before it offers them.
"""

import contextlib
import logging
import math
from typing import Final

from conclave.storage.archive.objects import ObjectStore
from conclave.storage.archive.survey import READS_AT_ONCE
from conclave.storage.archive.times import Period
from conclave.storage.errors import InColdStorage, ObjectStoreError, ReadDenied
from conclave.system.backup.archiving.status import Status
from conclave.tasks import together

log = logging.getLogger(__name__)

SAMPLE_SECONDS: Final = 60.0
"""The pause between two samples while all bases are readable; a bucket charges for each read."""
UNREADABLE: Final = "some times are not shown, because their base snapshots cannot be read: {}"


class Sampler:
    """Keeps `Status.unreadable` up to date.

    Attributes:
        denied: the names of the bases whose reads were denied since the last `sample` began.
    """

    def __init__(self, status: Status) -> None:
        self.denied: set[str] = set()
        self._status = status
        self._read_seconds: dict[str, float] = {}  # when each base last had its turn
        self._due_seconds = -math.inf
        self._has_changed = False  # whether the last `_read_all` has changed which bases are unreadable

    async def sample(self, store: ObjectStore, now_seconds: float) -> None:
        """Try the next readable base and the next unreadable one, if a sample is due.

        If the last sample has found a change, the next is due at once and tries more bases: most causes affect many.
        """
        status = self._status
        self.denied.clear()
        names = [it.base.name for it in status.whole_periods]
        # Forget the bases that are gone. A new one gets the last turn.
        self._read_seconds = {name: self._read_seconds.get(name, now_seconds) for name in names}
        status.unreadable = {name: it for name, it in status.unreadable.items() if name in self._read_seconds}
        if self._has_changed or now_seconds >= self._due_seconds:
            self._due_seconds = now_seconds + SAMPLE_SECONDS
            in_turn = sorted(self._read_seconds, key=self._read_seconds.__getitem__)  # the longest wait first
            unreadable = [name for name in in_turn if name in status.unreadable]
            readable = [name for name in in_turn if name not in status.unreadable]
            count = READS_AT_ONCE if self._has_changed else 1
            oldest_and_newest = names[:1] + names[-1:]
            await self._read_all(store, unreadable[:count] + readable[:count] + oldest_and_newest, now_seconds)
        self._report()

    async def sample_new(self, store: ObjectStore, periods: list[Period], now_seconds: float) -> None:
        """Try the bases that are not offered yet, newest first.

        A change in which bases are unreadable stops this, because the store may have stalled. `sample` tries the rest later.
        """
        names = [it.base.name for it in reversed(periods) if it.base.name not in self._read_seconds]
        self._read_seconds |= dict.fromkeys(names, -math.inf)  # Those that stay unread get the first turns.
        while names and not self._has_changed:
            await self._read_all(store, names[:READS_AT_ONCE], now_seconds)
            del names[:READS_AT_ONCE]
        self._report()

    async def _read_all(self, store: ObjectStore, names: list[str], now_seconds: float) -> None:
        before = set(self._status.unreadable)
        turns = dict.fromkeys(names, now_seconds)
        self._read_seconds |= turns
        await together(self._read(store, name) for name in turns)
        self._has_changed = before != set(self._status.unreadable)

    def _report(self) -> None:
        status = self._status
        fault = ""
        if status.unreadable:
            first_error = next(iter(status.unreadable.values()))
            fault = UNREADABLE.format(first_error)
        if fault and not status.faults.get("sampling"):
            log.error("archiving failed", extra={"reason": fault})
        status.faults["sampling"] = fault

    async def _read(self, store: ObjectStore, name: str) -> None:
        try:
            with contextlib.suppress(InColdStorage):  # The survey of the archive (`upkeep.py`) reports such a base.
                await store.check_readable(name)
        except ObjectStoreError as error:
            self._status.unreadable[name] = str(error)
            if isinstance(error, ReadDenied):
                self.denied.add(name)
        else:
            self._status.unreadable.pop(name, None)
