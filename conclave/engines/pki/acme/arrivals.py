"""The ids of strangers' accounts and orders, each in the order of their arrival.

A *stranger* is an ACME account that has no external binding, and has not proved control of a name. Anybody can register one,
so at the limit, a new account or order displaces the oldest (`strangers.py`).

A directory of the storage does not keep its names in order, so it cannot tell which is the oldest. The ids therefore form a
circular, doubly linked list, with one record for each id. Adding an id, removing one and finding the oldest take constant
time.
"""

from typing import Final

from msgspec import Struct, structs

from conclave.sdk import Storage

_ENDS: Final = "ends"
"""The name of the record that closes the circle: its `older` is the newest id, and its `newer` the oldest.

After adding a and then b, `newer` leads from ends to a, to b, and back to ends. An empty list has no records.
"""


class _Link(Struct, frozen=True, array_like=True):
    older: str = _ENDS
    newer: str = _ENDS


class Arrivals(Struct, frozen=True):
    """One list, by the directory of its records."""

    directory: str

    def has(self, storage: Storage, record_id: str) -> bool:
        return storage.exists(self.directory + record_id)

    def oldest(self, storage: Storage) -> str | None:
        first = self._link(storage, _ENDS).newer
        return None if first == _ENDS else first

    def add(self, storage: Storage, record_id: str) -> None:
        newest = self._link(storage, _ENDS).older
        self._join(storage, older=newest, newer=record_id)
        self._join(storage, older=record_id, newer=_ENDS)

    def discard(self, storage: Storage, record_id: str) -> None:
        link = storage.get(self.directory + record_id, _Link)
        if link is None:
            return
        storage.delete(self.directory + record_id)
        if link.older == link.newer == _ENDS:  # It was the only id.
            storage.delete(self.directory + _ENDS)
        else:
            self._join(storage, link.older, link.newer)

    def _join(self, storage: Storage, older: str, newer: str) -> None:
        storage.put(self.directory + older, structs.replace(self._link(storage, older), newer=newer))
        storage.put(self.directory + newer, structs.replace(self._link(storage, newer), older=older))

    def _link(self, storage: Storage, record_id: str) -> _Link:
        return storage.get(self.directory + record_id, _Link) or _Link()


UNPROVEN_ACCOUNTS: Final = Arrivals("acme/unproven/accounts/")
UNPROVEN_ORDERS: Final = Arrivals("acme/unproven/orders/")
