"""The interface of an external store: ordered keys, and one conditional transaction.

A *driver* implements `Store` for PostgreSQL or etcd. Its caller is `cluster/external/log.py`, which builds the log on it.

Keys are ASCII, and ordered by their bytes. Time limits and retries are left to the caller, which cancels a call that takes
too long. After a failed or cancelled call, a driver prefers another connection or host.
"""

from collections.abc import Sequence
from typing import Final, Protocol

from msgspec import Struct

from conclave.cluster.errors import ClusterError

CHANGE_BYTES_MAX: Final = 1400 << 10
"""Limit of the values in `Change.puts` together. A request to etcd has at most 1.5 MiB by default."""


class StoreError(ClusterError):
    """A call has failed; a change may still take effect. The message is one line without credentials."""


class StoreMisconfigured(StoreError):
    """The store rejects the credentials or the settings, or holds another program's data. A starting node exits."""


class Change(Struct, frozen=True):
    """One transaction. It takes effect only if `key` has the value `old`; None stands for an absent key.

    Attributes:
        new: the next value of `key`.
        puts: further keys to set.
        deleted: a range of keys to delete, as (start, exclusive end). It includes no key that this change sets.
    """

    key: str
    old: bytes | None
    new: bytes | None
    puts: Sequence[tuple[str, bytes]] = ()
    deleted: tuple[str, str] | None = None

    @property
    def is_renewal(self) -> bool:
        """Whether it only compares `key`, as when an idle leader renews its read lease.

        Although a renewal changes nothing, it succeeds only on a store that accepts writes.
        """
        return self.old == self.new and not self.puts and self.deleted is None


class Store(Protocol):
    """A connection to a store. Several calls may be in progress at once.

    Attributes:
        has_history: whether the store keeps the old values of its keys, as etcd does. Then a renewal must add nothing to
            that history, and no read may show a change that can still be lost.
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
