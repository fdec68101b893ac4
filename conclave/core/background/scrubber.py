"""Checks every record of the state in turn, so that disk corruption is detected before a client needs the data.

LMDB has no checksums. So a *round* goes through the whole state, in short *steps* with pauses between them. It checks that

* the records for unsealing are valid;
* the keys are in order, and as many as the table says;
* a lookup finds each record, and the record decrypts: every bit of it, and of its storage key, is unchanged.

A damaged key makes its record look absent, which no request can notice. So the round after unsealing runs without pauses, and
the node does not serve from its state meanwhile (`core/state/gate.py`). See docs/reference/health.md.

A restore *swaps* the state: at once in memory, but on disk only with the next flush (`storage/state/overlay.py`).
A round reads the disk, so it does not begin in between (`is_swapping`).
"""

import asyncio
import contextlib
from collections.abc import Generator, Iterable, Iterator
from itertools import islice
from typing import Final

from conclave.core.core_node import CoreNode
from conclave.core.scope import Scope
from conclave.storage.barrier.seal import CLEAR_KEYS, KEYRING_KEY, authenticate_earlier, check_clear_records
from conclave.storage.errors import Corrupt, WrongKey
from conclave.storage.state.ranges import check_count, check_order, first_records

STEP_RECORDS: Final = 128
"""Records checked between two requests: under a millisecond."""
STEP_BYTES: Final = 256 * 1024
"""Or this many bytes: a record may have a megabyte."""
STEP_SECONDS: Final = 1.0
"""Pause between two steps: a million records take two hours, and a tenth of a percent of a core."""
COUNTED_KEYS: Final = 4096
"""Keys counted in one step."""
COUNT_STEP_SECONDS: Final = 0.01
"""Counting needs one reader, which keeps pages from being reused. So it is fast: three seconds for a million records."""
AT_ONCE_STEPS: Final = 64
"""So much of the first round is part of unsealing: 8,000 records, in about 40 ms."""
HOLD_SECONDS_MAX: Final = 8.0
"""After this time, a leader serves even if its first round is not over. Forwarded requests can wait longer than that."""
REST_SECONDS_MIN: Final = 48.0
REST_SECONDS_PER_RECORD: Final = 0.004
"""The pause between two rounds: half as long as a round."""
ROUND_OVER: Final = 0.0
"""What a step returns instead of a pause when its round is complete, or has failed. The next step begins a new round."""


class Scrubber:
    """Checks the durable state of one node while it is unsealed.

    Attributes:
        rounds: the complete rounds since the node was unsealed, or its state was replaced.
        completed_seconds: the end of the last one, by the wall clock; 0 before the first.
    """

    def __init__(self, node: CoreNode) -> None:
        self.rounds = 0
        self.completed_seconds = 0.0
        self._node = node
        self._steps = self._round()
        self._key_count = 0  # as last counted; it sets the pause between two rounds

    def start(self, scope: Scope) -> None:
        """Start with the first record. During the first round, the node does not serve from its state.

        A state that a repair has copied from another member needs that round, too. That member may be sealed, and then
        cannot have checked the records.
        """
        scope.defer(self._drop_round)
        self.rounds = 0
        store = self._node.store
        is_urgent = False  # whether the node must wait for the rest of the first round
        if not store.overlay.is_swapping:
            is_urgent = self._take_first_steps() != ROUND_OVER
        store.gate.set_checking(is_checking=is_urgent)
        scope.spawn(self._run(is_urgent=is_urgent))

    def _take_first_steps(self) -> float:
        """Take up to `AT_ONCE_STEPS` without a pause, and return the result of the last one."""
        pause_seconds = STEP_SECONDS
        for _ in range(AT_ONCE_STEPS):
            pause_seconds = self._try_step()
            if pause_seconds == ROUND_OVER:
                break
        return pause_seconds

    def _drop_round(self) -> None:
        self._steps.close()
        self._steps = self._round()

    def step(self) -> float:
        """Check the next records; return the pause before the next step, or `ROUND_OVER`.

        Raises:
            Corrupt: a check has failed.
        """
        pause_seconds = ROUND_OVER  # An exception ends the round, too.
        try:
            pause_seconds = next(self._steps, ROUND_OVER)
        finally:
            if pause_seconds == ROUND_OVER:
                self._steps = self._round()
        return pause_seconds

    def is_authentic(self, index: int, records: Iterable[tuple[bytes, bytes]]) -> bool:
        """Decrypt records of the state at a log index; return False if one is corrupt, or this node cannot know.

        This is no part of a round. The cluster's code, which has no keys, gets this method from `system/assembly.py`.
        """
        node = self._node
        if node.keys is None or node.store.gate.fault or node.store.overlay.swapped_at > index:
            return False
        try:
            node.store.check_records(index, records)
        except Corrupt as error:
            node.failure(error)
            return False
        return True

    async def _run(self, *, is_urgent: bool) -> None:
        if is_urgent:
            await self._hurry()
        # After a complete first round, begin with the pause between two rounds. Without one, take a step at once.
        pause_seconds = ROUND_OVER if self.rounds else self._try_step()
        while True:
            if pause_seconds == ROUND_OVER:
                await asyncio.sleep(max(REST_SECONDS_MIN, self._key_count * REST_SECONDS_PER_RECORD))
            else:
                await asyncio.sleep(pause_seconds)
            pause_seconds = self._try_step()

    async def _hurry(self) -> None:
        """Finish the round without pauses, and let the node serve."""
        store = self._node.store
        deadline = store.monotonic_seconds() + HOLD_SECONDS_MAX
        while self._try_step() != ROUND_OVER:
            if self._node.leads and store.monotonic_seconds() > deadline:
                store.gate.set_checking(is_checking=False)
            await asyncio.sleep(0)
        store.gate.set_checking(is_checking=False)

    def _try_step(self) -> float:
        """Like `step`, but a failure is reported, and ends the round."""
        if self._node.store.is_corrupt:  # One fault is enough: the whole state gets replaced.
            self._drop_round()
            return ROUND_OVER
        try:
            return self.step()
        except Exception as error:  # noqa: BLE001  # the loop's edge: the next round tries again
            self._node.failure(error)
            return ROUND_OVER

    def _round(self) -> Generator[float]:
        """Check the whole state, and yield the pause after each step. A new state needs a new round."""
        while self._node.store.overlay.is_swapping:
            yield STEP_SECONDS
        self._check_clear_records()
        yield from self._count_keys()
        after = b""
        while after := self._check_records(after):
            yield STEP_SECONDS
        self.rounds += 1
        self.completed_seconds = self._node.store.wall_ns() / 1e9

    def _check_clear_records(self) -> None:
        assert self._node.keys is not None, "only an unsealed node can open records"
        records = {key: self._node.store.overlay.get(key, uncommitted=False) or b"" for key in CLEAR_KEYS}
        check_clear_records(records)
        try:
            self._node.keys.open_keyring(records[KEYRING_KEY])
        except WrongKey as error:
            raise Corrupt("the keyring was changed") from error

    def _count_keys(self) -> Iterator[float]:
        with contextlib.closing(self._node.store.overlay.open_reader()) as reader:
            keys = reader.keys()
            after = b""
            self._key_count = 0
            while found := list(islice(keys, COUNTED_KEYS)):
                check_order(after, found)
                after = found[-1]
                self._key_count += len(found)
                if len(found) == COUNTED_KEYS:
                    yield COUNT_STEP_SECONDS
            check_count(reader, self._key_count)

    def _check_records(self, after: bytes) -> bytes:
        """Check one step's records after a key, which is empty at the start; return the last key, or b"" at the end."""
        assert self._node.keys is not None, "only an unsealed node can open records"
        with contextlib.closing(self._node.store.overlay.open_reader()) as reader:
            records, is_cut = first_records(reader.pairs(after), after, STEP_RECORDS, STEP_BYTES)
            for key, value in records:
                if reader.get(key) != value:
                    raise Corrupt("a lookup does not find a record")
        # The disk lags behind the newest state, so some of these records may have been replaced since.
        authenticate_earlier(self._node.keys.barrier, records, self._node.store.reading().get)
        return records[-1][0] if is_cut else b""
