"""What clients were promised, and which of those promises a promotion may break.

The bucket decides who the primary is: a *generation* begins with each claim. An unplanned one may lose the writes that the
archive lacks at that moment, and no others.
"""

from collections.abc import Callable, Sequence

from msgspec import Struct

from conclave.storage.archive.segment import Header
from tests.simulator.clusters.cluster import Cluster


class Write(Struct):
    """An acknowledged request. `index` is not before that of its entry."""

    generation: int
    index: int
    is_lost: bool


class Lifetime(Struct):
    """A token or a lease, which begins between its request and its response."""

    name: str
    write: Write
    earliest_end_seconds: float
    latest_end_seconds: float


class Ledger:
    """The promises of one seed.

    Attributes:
        owner: the cluster with the last claim.
        is_planned: whether the next claim belongs to a switchover, which loses nothing.
        fenced_seconds: for each superseded cluster that stood still during the claim, since when it did.
        secrets, leases: by the name of the secret or the account.
    """

    def __init__(self, clusters: Sequence[Cluster], note: Callable[[str, str], None]) -> None:
        self.owner = clusters[0]
        self.generation = 0
        self.is_planned = False
        self.fenced_seconds: dict[Cluster, float] = {}
        self.secrets: dict[str, Write] = {}
        self.tokens: list[Lifetime] = []
        self.leases: dict[str, Lifetime] = {}
        self._clusters = clusters
        self._note = note
        self._unarchived: list[Write] = []

    def acknowledged(self, cluster: Cluster, generation: int) -> Write:
        """Record the response to a write that was sent during a generation."""
        write = Write(generation, cluster.applied_index, cluster is not self.owner or generation != self.generation)
        self._unarchived.append(write)
        return write

    def archived(self, header: Header) -> None:
        """Record a new segment."""
        if header.owner == self.owner.id:
            self._unarchived = [each for each in self._unarchived if each.index > header.last.index]
            return
        for write in () if self.is_planned else self._unarchived:
            write.is_lost = True
        if self.owner.stopped_seconds is not None:
            self.fenced_seconds[self.owner] = self.owner.stopped_seconds
        self.owner = next(each for each in self._clusters if each.id == header.owner)
        self.fenced_seconds.pop(self.owner, None)
        self.generation, self.is_planned, self._unarchived = self.generation + 1, False, []
        self._note("claim", self.owner.name)

    def surviving_secrets(self) -> set[str]:
        """Return the names that the primary must have now."""
        return {name for name, write in self.secrets.items() if not write.is_lost}
