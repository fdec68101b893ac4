"""What a node announces about itself to its peers, on Raft and on an external store. Pure.

The *announcement* is an `Announce`: the node's addresses, version, seal state and health. It is sent once a second.
"""

from collections.abc import Callable
from typing import Final

from msgspec import structs

from conclave.cluster.health import Health
from conclave.cluster.replica import SnapshotStatus
from conclave.cluster.transport.frames import Announce

UNSEALING_BYTES: Final = 8
"""The size of `Announce.unsealing`, a random id that a node gets each time it is unsealed.

After a rotation of the root key, a member may fetch the new key only if it has stayed unsealed since. An unchanged id shows
that.
"""


class Announcer:
    """Keeps the announcement of this node up to date. The position of its log is added when it is sent.

    Args:
        first: the announcement until the first change.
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
        """Set this node's data, for `Peers.announce`. A node that has just been unsealed gets a new `unsealing` id."""
        unsealing = self.current.unsealing
        was_unsealed = self.current.is_sealed is False  # None means that the seal state is not known yet.
        if not was_unsealed and not is_sealed:
            # The lowest bit is set, because 0 means that the node has been sealed since its start.
            unsealing = int.from_bytes(self._random_bytes(UNSEALING_BYTES)) | 1
        self._set(is_sealed=is_sealed, api_address=api_address, version=version, hostname=hostname, unsealing=unsealing)

    def set_snapshots(self, snapshots: SnapshotStatus) -> None:
        """Set the status of this node's snapshot files. The peers learn it with the next regular announcement."""
        self.current = structs.replace(self.current, snapshots=snapshots)

    def _health_changed(self) -> None:
        self._set(conditions=self._health.conditions)

    def _set(self, **fields: object) -> None:
        self.current = structs.replace(self.current, **fields)
        self._changed()
