"""A secondary's local records: its half of the pairing, and its position in the archive.

A secondary replays its primary's *archive*, a continuous backup whose numbered *segments* hold the log entries. The *pairing*
is the exchange of keys that gives it access (`pairing.py`). A cluster becomes the archive's only writer with a *claim*, a
segment that names it as the owner. *Local* records describe one cluster, and are not replicated.
"""

from typing import Final

from msgspec import Struct

from conclave.core.state.local_records import read_fixed, replication_key
from conclave.core.state.role import read_role
from conclave.core.state.view import StateView
from conclave.storage.barrier.keyring import unwrap, wrap
lazy from conclave.storage.archive.segment import Segment

UPSTREAM_KEY: Final = replication_key("upstream")
PROGRESS_KEY: Final = replication_key("progress")
_PURPOSE: Final = b"conclave pairing key under root key"

_PAIR_AGAIN: Final = "pair it with the primary, by sys/replication/dr/secondary/update-primary"
SUPERSEDED: Final = (
    f"another cluster has claimed the archive; this one keeps its data until you {_PAIR_AGAIN}. "
    "Only if the other cluster is lost, promote this one with ignore_claim=true, or the flag -ignore-claim"
)
REVOKED: Final = f"the primary has revoked this secondary, or has disabled replication; {_PAIR_AGAIN}"
AHEAD: Final = (
    "this cluster has writes that the primary and the archive have lost; "
    "unless the primary has restored them, promote it with force=true to keep them instead of the primary's later "
    f"writes; or to save and discard them, {_PAIR_AGAIN}"
)
DEMOTED: Final = f"this cluster was demoted; promote it again, or {_PAIR_AGAIN}"
DEMOTING: Final = "this cluster was demoted, and its last writes are not archived yet"


class Upstream(Struct, frozen=True, array_like=True):
    """The record `UPSTREAM_KEY`, which a demoted primary lacks. New fields go last, with defaults.

    Attributes:
        wrapped_key: the pairing's private key, encrypted with this cluster's root key. The keyring would not protect it,
            because other clusters have the keyring, too.
        secret, segment: see `PairingToken`.
    """

    secondary_id: str
    wrapped_key: bytes
    secret: bytes
    segment: int

    def __repr__(self) -> str:
        return f"Upstream(secondary_id={self.secondary_id!r})"


class Progress(Struct, frozen=True, array_like=True):
    """The record `PROGRESS_KEY`. New fields go last, with defaults.

    Attributes:
        number, checksum, until_ns, next_key_term, generation, is_final: of the last segment that is wholly applied.
        claim: the number of the last segment, up to that one, that is a claim.
        index: the last applied entry of the primary's log; it can be in the next segment.
        is_superseded: whether another cluster has claimed the archive.
        is_revoked: whether the primary has ended the pairing.
        is_diverged: whether the state differs from the archive, and has to be reloaded.
        time_ns: the primary's cluster time at the end of that segment.
    """

    number: int = 0
    checksum: bytes = b""
    until_ns: int = 0
    next_key_term: int = 0
    claim: int = 0
    index: int = 0
    is_superseded: bool = False
    is_revoked: bool = False
    is_diverged: bool = False
    generation: int = 0
    is_final: bool = False
    time_ns: int = 0

    @staticmethod
    def after(segment: Segment) -> Progress:
        """Return the position at the end of a segment."""
        header = segment.header
        return Progress(
            number=header.number,
            checksum=segment.checksum,
            until_ns=header.until_ns,
            next_key_term=header.next_key_term,
            claim=header.claims[-1],
            index=header.last.index,
            generation=header.generation,
            is_final=header.is_final,
            time_ns=header.last.time_ns,
        )


def read_upstream(view: StateView) -> Upstream | None:
    return read_fixed(view, UPSTREAM_KEY, Upstream)


def read_progress(view: StateView) -> Progress:
    """Return a secondary's position. Just after a demotion, it has at most a number."""
    if stored := read_fixed(view, PROGRESS_KEY, Progress):
        return stored
    role = read_role(view)
    # Without a record, this is a former primary. If it has no final segment, and is not about to write one, its demotion
    # was forced, or caused by another cluster's claim.
    return Progress(number=role.last_segment, is_superseded=not (role.last_segment or role.is_demoting))


def idle_reason(view: StateView) -> str:
    """Return why a secondary follows no primary; empty if it does."""
    progress = read_progress(view)
    if progress.is_superseded:
        return SUPERSEDED
    if read_upstream(view) is None:  # a former primary; it has a segment's number once its last writes are archived
        return DEMOTED if progress.number else DEMOTING
    return REVOKED if progress.is_revoked else ""


def wrap_private_key(root_key: bytes, private_key: bytes) -> bytes:
    return wrap(root_key, _PURPOSE, private_key)


def unwrap_private_key(root_key: bytes, wrapped: bytes) -> bytes:
    """Undo `wrap_private_key`, or raise `WrongKey`."""
    return unwrap(root_key, _PURPOSE, wrapped)
