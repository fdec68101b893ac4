"""What an external store holds, and under which keys. Pure.

The store holds the log, in batches, and a *checkpoint*: a copy of the state at one index, which replaces the log up to there.
One record, the *head*, says who leads and where the log ends. Each write to the log is a compare-and-swap of the head, so
a former leader can write nothing more. docs/internals/external-stores.md has the whole design.

    head                  the `Head`
    data/log/INDEX        a `Batch`, by the index of its last entry
    data/state/NUMBER     a chunk of a checkpoint (`storage/snapshot/stream.py`)
    node/ADDRESS          a running node's `Registration`

A record is a version byte, its CRC-32C and a msgpack array. New fields go last, with defaults. The store compares heads as
bytes, so all nodes must encode a head alike. A new field of the head is therefore left out until the cluster version shows
that every node knows it.
"""

import hmac
from typing import Final

import msgspec
from msgspec import Struct, structs

from conclave.cluster.features import PROTOCOL_MIN
from conclave.cluster.transport.frames import Announce
from conclave.storage.checksums import checksum
from conclave.storage.errors import Corrupt, UnsupportedFormat

VERSION: Final = 1
HEAD_KEY: Final = "head"
# Ranges of keys, as (start, exclusive end). "0" follows "/" in ASCII, so each holds all keys with its prefix.
DATA_KEYS: Final = ("data/", "data0")
NODE_KEYS: Final = ("node/", "node0")
NUMBER_MAX: Final = 2**64 - 1
TERMS_MAX: Final = 8
"""Terms that the head remembers, so that nodes can compare their histories with it."""
ROW_OVERHEAD_BYTES: Final = 100
"""What a store needs for a key besides its value."""
_HEADER_BYTES: Final = 5
"""The version byte and the four bytes of the checksum."""


class Term(Struct, array_like=True, frozen=True):
    """One leadership. `leader` is the random id of a process, so equal terms have equal entries."""

    number: int = 0
    leader: int = 0
    first_index: int = 0


class Checkpoint(Struct, array_like=True, frozen=True):
    """The state at an index, in the chunks from `first_chunk` up to, and without, `end_chunk`."""

    index: int = 0
    first_chunk: int = 0
    end_chunk: int = 0
    size_bytes: int = 0


class Batch(Struct, array_like=True, frozen=True):
    """The entries of one write to the store."""

    term: Term
    first_index: int
    entries: list[bytes]

    @property
    def last_index(self) -> int:
        return self.first_index + len(self.entries) - 1


class Head(Struct, array_like=True, frozen=True):
    """The record that every write compares and replaces.

    Attributes:
        cluster_id: identifies one history; accepting a loss of data starts another.
        version: the cluster version.
        authority: a hash of the key that signs the nodes' certificates.
        is_founded: whether the first records are complete. Until then, only the founder uses the store.
        serial: counts the writes, so that each head differs from the one before.
        terms: the latest ones, oldest first.
        is_led: False if the last term's leader has resigned.
        index: of the last entry.
        committed: the index of the last entry that the store had acknowledged before this write. Nodes apply nothing beyond
            it, because PostgreSQL can show a transaction that its own standby lacks, and that a failover would lose.
        log_bytes: the size of the log after the checkpoint.
        trimmed_index, trimmed_chunk: batches up to this index, and chunks below this number, are deleted.
        lost_index: an applied entry that the store has lost; no node works until an operator accepts that.
        is_renewable: whether the leader may renew its read lease without changing this head (`election.py`).
    """

    cluster_id: str
    version: int
    authority: bytes
    is_founded: bool = False
    serial: int = 0
    terms: tuple[Term, ...] = ()
    is_led: bool = False
    index: int = 0
    committed: int = 0
    checkpoint: Checkpoint = Checkpoint()
    log_bytes: int = 0
    trimmed_index: int = 0
    trimmed_chunk: int = 0
    lost_index: int = 0
    is_renewable: bool = False

    @property
    def term(self) -> Term:
        return self.terms[-1] if self.terms else Term()

    @property
    def leader(self) -> int:
        """The id of the leader; 0 if it has resigned."""
        return self.term.leader if self.is_led else 0

    def claimed_by(self, leader: int) -> Head:
        """Return the head with which a node claims leadership: that of a new term, before its first entry.

        Its cluster version is at least `PROTOCOL_MIN`, so that older programs do not follow the new leader.
        """
        term = Term(number=self.term.number + 1, leader=leader, first_index=self.index + 1)
        terms = (*self.terms, term)[-TERMS_MAX:]
        version = max(self.version, PROTOCOL_MIN)
        return structs.replace(self, version=version, terms=terms, is_led=True, is_renewable=False)

    def challenged(self) -> Head:
        """Return the head after a *challenge*, by which a node that misses the leader stops the renewals of its read lease.

        Every challenger writes the same head, so the leader can compute it, and need not read it from the store.
        """
        return structs.replace(self, serial=self.serial + 1, is_renewable=False)

    def term_at(self, index: int) -> Term | None:
        """Return the term of an entry; None if it is older than the remembered ones."""
        return next((term for term in reversed(self.terms) if term.first_index <= index), None)

    def includes(self, index: int, term: Term | None) -> bool:
        """Tell whether this history has an entry of `term` at `index`.

        Only the index is checked if `term` is None, or if the entry is older than the remembered terms.
        """
        return index <= self.index and (term is None or self.term_at(index) in (term, None))


class Registration(Struct, array_like=True, frozen=True):
    """A running node, for the others to find it. Anybody with access to the store could have written it."""

    raft_id: int
    announce: Announce
    is_listening: bool
    serial: int = 0  # counts the writes; a node whose record stays the same has ended
    proof: bytes = b""  # see `address_proof`; empty while the node is sealed


def address_proof(authority_key: bytes, raft_id: int, announce: Announce) -> bytes:
    """Return the MAC with which an unsealed node vouches for its API address, in the term of its last entry."""
    message = msgspec.msgpack.encode(("api-address", raft_id, announce.last_term, announce.api_address))
    return hmac.digest(authority_key, message, "sha256")


def batch_key(last_index: int) -> str:
    return f"data/log/{last_index:016x}"


def chunk_key(number: int) -> str:
    return f"data/state/{number:016x}"


def number_in(key: str) -> int:
    """Return the number in the key of a batch or chunk."""
    return int(key.rpartition("/")[2], 16)


def node_key(cluster_address: str) -> str:
    """Return the key of a node. A process replaces its predecessor at the same address."""
    prefix, _ = NODE_KEYS
    return prefix + cluster_address.encode("ascii", "backslashreplace").decode()


def encode(record: Head | Batch | Registration) -> bytes:
    fields = structs.astuple(record)
    if isinstance(record, Head) and not record.is_renewable:
        # Heads are compared as bytes, and older nodes encode them without `is_renewable`. msgspec omits no default from an
        # array, so the field is dropped here.
        fields = fields[:-1]
    body = msgspec.msgpack.encode(fields)
    return b"".join((bytes([VERSION]), checksum(body).to_bytes(4), body))


def decode[R: Struct](stored: bytes, kind: type[R]) -> R:
    """Return the record that `encode` wrote.

    Raises:
        Corrupt: it is damaged, or of another program.
        UnsupportedFormat: a newer version wrote it.
    """
    body = stored[_HEADER_BYTES:]
    if not body or checksum(body).to_bytes(4) != stored[1:_HEADER_BYTES]:
        raise Corrupt(f"a {kind.__name__.lower()} in the store has a wrong checksum")
    if stored[0] != VERSION:
        raise UnsupportedFormat("a newer version has written the store; upgrade this node")
    try:
        return msgspec.msgpack.decode(body, type=kind)
    except msgspec.DecodeError:
        raise Corrupt(f"a {kind.__name__.lower()} in the store does not decode") from None
