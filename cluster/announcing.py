"""What a node announces about itself to its peers, on Raft and on an external store. Pure."""

from collections.abc import Callable
from typing import Final

from msgspec import structs

from conclave.cluster.health import Health
from conclave.cluster.replica import SnapshotStatus
from conclave.cluster.transport.frames import Announce

UNSEALING_BYTES: Final = 8


class Announcer:
    """Keeps the announcement of this node up to date. The position of its log is added when it is sent.

    Args:
        changed: called after a change that the peers should learn at once.
    """

    def __init__(
        self, first: Announce, health: Health, random_bytes: Callable[[int], bytes], changed: Callable[[], None]
    ) -> None:
        self.current = first
        self._health = health
        self._random_bytes = random_bytes
        self._changed = changed
        health.subscribe(self._health_changed)

    def describe(self, *, is_sealed: bool, api_address: str, version: str, hostname: str) -> None:
        """See `Peers.announce`."""
        unsealing = self.current.unsealing
        if self.current.is_sealed is not False and not is_sealed:
            unsealing = int.from_bytes(self._random_bytes(UNSEALING_BYTES)) | 1  # never 0
        self._set(is_sealed=is_sealed, api_address=api_address, version=version, hostname=hostname, unsealing=unsealing)

    def set_snapshots(self, snapshots: SnapshotStatus) -> None:
        """See `Peers.announce_snapshots`."""
        self.current = structs.replace(self.current, snapshots=snapshots)

    def _health_changed(self) -> None:
        self._set(conditions=self._health.conditions)

    def _set(self, **fields: object) -> None:
        self.current = structs.replace(self.current, **fields)
        self._changed()
