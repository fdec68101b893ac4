"""The interface of an external store: ordered keys, and one conditional transaction.

Keys are ASCII, and ordered by their bytes. The caller limits the time of each call by cancelling it, and repeats it; a driver
does neither. After a failed or cancelled call, a driver prefers another connection or host.
"""

from collections.abc import Sequence
from typing import Final, Protocol

from msgspec import Struct

from conclave.cluster.errors import ClusterError

CHANGE_BYTES_MAX: Final = 1400 << 10
"""The values of one change, without the head. A request to etcd has at most 1.5 MiB by default."""


class StoreError(ClusterError):
    """A call has failed; a change may still take effect. The message is one line without credentials."""


class StoreMisconfigured(StoreError):
    """The store rejects the credentials or the settings, or holds another program's data. A starting node exits."""


class Change(Struct, frozen=True):
    """One transaction. It takes effect only if `key` has the value `old`; None stands for an absent key.

    Attributes:
        new: the next value of `key`.
        puts: further keys to set.
        deleted: the keys from the first of these up to, and without, the second. They include no key that is set.
    """

    key: str
    old: bytes | None
    new: bytes | None
    puts: Sequence[tuple[str, bytes]] = ()
    deleted: tuple[str, str] | None = None

    @property
    def is_renewal(self) -> bool:
        """Whether it changes nothing. It still succeeds only on a store that accepts writes."""
        return self.old == self.new and not self.puts and self.deleted is None


class Store(Protocol):
    """A connection to a store. Several calls may be in progress at once.

    Attributes:
        has_history: whether the store keeps old values. Then a renewal must add none, and no read may show a change
            that can still be lost.
    """

    has_history: bool = False

    async def read(self, start: str, end: str, limit: int) -> list[tuple[str, bytes]]:
        """Return the first keys from `start` up to, and without, `end`, with their values, in order.

        The result includes every change that was acknowledged before the call.

        Raises:
            StoreError: the store is unreachable, or has rejected the call.
        """

    async def swap(self, change: Change) -> bool:
        """Perform a change, and return once it is durable; return False if its condition does not hold.

        Raises:
            StoreError: the outcome is unknown.
        """

    async def compaction_problem(self) -> str:
        """Return why the history grows without bound, and what to do; empty if it does not. Raises like `read`."""
        return ""

    async def close(self) -> None:
        """Close all connections."""
