"""The proposed entries that a leader has not yet written to its log. Pure."""

from collections import deque

from conclave.cluster.replica import OpenEntry


class EntryQueue:
    """Entries in order.

    Small writes can share an entry. So the last entry may be open: it has no bytes yet, and its proposer adds further writes
    to the `OpenEntry` directly. The queue closes it, which yields its bytes, when entries are taken or another one is added.

    Attributes:
        size_bytes: of the closed entries.
    """

    __slots__ = ("_closed", "_open", "_write_count", "size_bytes")

    def __init__(self) -> None:
        self.size_bytes = 0
        self._closed: deque[bytes] = deque()
        self._open: OpenEntry | None = None
        self._write_count = 0

    def __len__(self) -> int:
        return len(self._closed) + (self._open is not None)

    @property
    def write_count(self) -> int:
        """The number of writes in all entries that were ever added, including the open one and those already taken."""
        return self._write_count + (0 if self._open is None else self._open.count)

    def add(self, data: bytes | OpenEntry) -> None:
        self._close()
        if isinstance(data, bytes):
            self._append(data, write_count=1)
        else:
            self._open = data

    def take_all(self) -> list[bytes]:
        self._close()
        taken = list(self._closed)
        self._closed = deque()
        self.size_bytes = 0
        return taken

    def take(self, free_bytes: int, overhead_bytes: int) -> list[bytes]:
        """Remove and return the first entries that fit into `free_bytes`; each takes its length plus `overhead_bytes`."""
        self._close()
        taken = []
        while self._closed:
            free_bytes -= len(self._closed[0]) + overhead_bytes
            if free_bytes < 0:
                break
            taken.append(self._closed.popleft())
        self.size_bytes -= sum(map(len, taken))
        return taken

    def _close(self) -> None:
        entry, self._open = self._open, None
        if entry is not None:
            self._append(entry.close(), entry.count)

    def _append(self, data: bytes, write_count: int) -> None:
        self._closed.append(data)
        self.size_bytes += len(data)
        self._write_count += write_count


def known_bytes(data: bytes | OpenEntry) -> int:
    """Return the size of a new entry; an open one is still empty."""
    return len(data) if isinstance(data, bytes) else 0
