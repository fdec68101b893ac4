"""Reads every record of the state in turn, so that disk corruption is detected before a client needs the data.

LMDB has no checksums, and unread records could be corrupt on two disks of three without notice. A record opens only if every
bit of it, and of its storage key, is unchanged.
"""

import asyncio
import logging
from collections.abc import Iterable
from typing import Final

from conclave.core.local_node import LocalNode
from conclave.storage.barrier.seal import CLEAR_KEYS
from conclave.storage.errors import Corrupt, is_corruption

log = logging.getLogger(__name__)

STEP_RECORDS: Final = 64
"""Records opened between two requests: well under a millisecond."""
STEP_SECONDS: Final = 0.05
"""Pause between two steps: a million records take a quarter of an hour, and one percent of a core."""
STEP_BYTES: Final = 256 * 1024
"""Or this many bytes: a record may have a megabyte."""
RETRY_SECONDS: Final = 60.0
"""Pause after a step that failed for another reason, such as too many readers."""
ROUND_SECONDS: Final = 24 * 3600.0
"""Pause between two rounds."""


class Scrubber:
    """Reads the durable state of one node while it is unsealed."""

    def __init__(self, node: LocalNode) -> None:
        self._node = node
        self._task: asyncio.Task[None] | None = None
        self._after = b""
        self.rounds = 0  # number of complete rounds since the node was unsealed

    def start(self) -> None:
        """Start with the first record, after this node was unsealed."""
        self.stop()
        self._after, self.rounds = b"", 0
        self._task = self._node.spawn(self._run())

    def stop(self) -> None:
        """Stop at once: this node is sealed."""
        if self._task is not None:
            self._task.cancel()
            self._task = None

    def step(self) -> bool:
        """Open the next records; return False if the round is complete, and the next step starts a new one.

        Raises:
            Corrupt: a record cannot be decrypted, or LMDB's structure is corrupt.
        """
        node = self._node
        assert node.keys is not None, "only an unsealed node can open records"
        overlay = node.store.overlay
        if node.store.is_frozen or overlay.durable_index < overlay.swapped_at:
            return True  # the durable state is being replaced, perhaps by one with other keys
        looked_at = size_bytes = 0
        reader = overlay.open_reader()
        try:
            for key, encrypted in reader.pairs(self._after):
                if key not in CLEAR_KEYS:
                    node.keys.barrier.decrypt_record(key, encrypted)
                self._after = key
                looked_at += 1
                size_bytes += len(encrypted)
                if looked_at == STEP_RECORDS or size_bytes >= STEP_BYTES:
                    return True
        finally:
            reader.close()
        self._after = b""
        self.rounds += 1
        return False

    def is_authentic(self, index: int, records: Iterable[tuple[bytes, bytes]]) -> bool:
        """Open records of the state at an index; return False if one is corrupt, or this node cannot know."""
        node = self._node
        if node.keys is None or node.store.is_corrupt or node.store.overlay.swapped_at > index:
            return False
        try:
            for key, encrypted in records:
                if key not in CLEAR_KEYS:
                    node.keys.barrier.decrypt_record(key, encrypted)
        except Corrupt as error:
            node.failure(error)
            return False
        return True

    async def _run(self) -> None:
        while True:
            try:
                pause_seconds = STEP_SECONDS if self.step() else ROUND_SECONDS
            except Exception as error:  # noqa: BLE001  # the loop's edge: what it cannot look at now it looks at later
                self._node.failure(error)
                if is_corruption(error):
                    return  # one is enough: the advice in the fault replaces the whole state
                pause_seconds = RETRY_SECONDS
            await asyncio.sleep(pause_seconds)
