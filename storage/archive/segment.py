"""Segments: the numbered objects of an archive, each with the log entries since the previous one. Pure.

    "CNCLSEG" | version (1 byte) | msgpack [header, entries] | tag (32) | SHA-256 of all that (32)

An *archive* is a continuous backup of the log. One cluster writes it, the *owner*. Another cluster takes it over with a
*claim*: the first segment with the new owner.

A *base* is a snapshot file in the archive. A *replay* restores a state: it applies the entries of consecutive segments to a
base, and stops at a chosen date or index, the *cut*.

A regular base only shortens replays: the entries continue across it. After a restore, an import or lost entries, the state no
longer follows from the earlier entries. The writer then appends a *reset*: a segment with a new base, which no replay
crosses.

Rules it enforces:

* The *tag* is a MAC under a key of the barrier. A header has the checksums of the previous segment and of the newest base.
  So the tag of one segment authenticates everything that a replay up to it reads.
* A *key term* is the number of a key in the barrier's keyring. That of the tag exists before the segment's first entry, so
  the keyring at any cut has it.
* A *date* is a time of the wall clock, in nanoseconds since 1970. Dates never go back, except at a reset.
"""

import hashlib
import hmac
from collections.abc import Sequence
from typing import Annotated, Final

from msgspec import DecodeError, Meta, Raw, Struct, msgpack, structs

from conclave.storage.barrier.cipher import key_term_of
from conclave.storage.barrier.keyring import Keyring
from conclave.storage.barrier.seal import CLEAR_KEYS
from conclave.storage.errors import Corrupt, UnsupportedFormat, WrongKey
from conclave.storage.state.writeset import VERSION, WriteSet

ENTRIES_BYTES_MAX: Final = 4 << 20
"""A writer ends a segment when the data of its entries reaches this size."""
SEGMENT_BYTES_MAX: Final = 16 << 20
"""The longest accepted segment: the smallest entries take three times the size of their data."""
FILE_PREFIX: Final = r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,127}"
BASE_NAME: Final = rf"\A({FILE_PREFIX})-([0-9]{{12}})-[0-9a-f]{{16}}\.snap\Z"
"""Matches PREFIX-NUMBER-RANDOM.snap, and captures the prefix and the number."""
_MAGIC: Final = b"CNCLSEG\x01"
_HASH_BYTES: Final = 32

_Count = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]


class Entry(Struct, frozen=True, array_like=True, gc=False):
    """An applied log entry. `data` is an encoded write set, or empty."""

    index: _Count
    term: _Count
    date_ns: _Count
    data: bytes


class Position(Struct, frozen=True, array_like=True):
    """The last entry that a segment covers. By `digest`, a writer tells whether its own log continues there."""

    index: _Count
    term: _Count
    digest: bytes = b""

    @property
    def time_ns(self) -> int:
        """The cluster's time, which a writer uses as the digest; 0 for a claim, which is in no log."""
        return int.from_bytes(self.digest[:8], "big")


class Base(Struct, frozen=True, array_like=True):
    """A snapshot file in an archive. `next_segment` sets the fields from `segment` on.

    Attributes:
        checksum: its SHA-256.
        index: of its last entry.
        key_term: the active one in its keyring.
        first_segment: where its replay begins. Segments continue during its upload, so this can be before `segment`.
        segment: the first one that names it.
        since_ns: the first date that is restored from it.
        gap_since_ns: the start of a gap that ends at `since_ns`; 0 if there is none. See `_reset`.
        is_reset: whether it replaces the state, instead of following from the earlier entries.
    """

    name: Annotated[str, Meta(pattern=BASE_NAME)]
    size_bytes: _Count
    checksum: bytes
    index: _Count
    key_term: _Count
    first_segment: _Count
    segment: _Count = 0
    since_ns: _Count = 0
    gap_since_ns: _Count = 0
    is_reset: bool = False


class Header(Struct, frozen=True, array_like=True):
    """The place of a segment in its archive. New fields go last, with defaults.

    Attributes:
        number: from 1.
        owner: the id of the consensus cluster that wrote it.
        claims: the numbers of all segments so far by which a cluster took the archive over.
        previous: the previous segment's checksum.
        version: the cluster version.
        base: the newest one.
        after_index, last: it covers the entries after the former, up to the latter. Those without data are left out.
        since_ns, until_ns: the same as dates. No write that was acknowledged before `until_ns` is in a later segment.
        key_term: of its tag.
        next_key_term: of the next segment's tag, unless that names a new base.
        keyrings: the keyring for each paired secondary (`keyrings.py`); None if the previous ones still apply.
        is_forced: whether it is a claim without a base, whose owner may lack earlier entries.
        stored_generation: see `generation`; 0 in the segments of release 0.3.0.
        is_primary: whether its owner is a DR primary, which a claim would demote.
        is_final: whether it completes a demotion, so that its owner has no later writes.
        breaks: with a primary's new base, the cluster times at which pauses in its log start and end.
        retention: its owner's `interval` in seconds, and `retain`. A claim without a base repeats the previous ones.
    """

    number: _Count
    owner: str
    claims: tuple[_Count, ...]
    previous: bytes
    version: _Count
    base: Base
    after_index: _Count
    last: Position
    since_ns: _Count
    until_ns: _Count
    key_term: _Count
    next_key_term: _Count
    keyrings: dict[bytes, bytes] | None = None
    is_forced: bool = False
    stored_generation: _Count = 0
    is_primary: bool = False
    is_final: bool = False
    breaks: dict[int, int] | None = None
    retention: tuple[_Count, _Count] | None = None

    @property
    def generation(self) -> int:
        """Rises with each change of the owner, also if the archive has lost the earlier claims."""
        return self.stored_generation or len(self.claims)

    @property
    def is_claim(self) -> bool:
        """Whether this segment is the latest of the claims."""
        return self.number in self.claims[-1:]

    @property
    def is_reset(self) -> bool:
        """Whether its entries follow its base instead of the previous segment."""
        return self.base.is_reset and self.base.segment == self.number


class Tag(Struct, frozen=True, array_like=True):
    """All that is needed to authenticate a segment. New fields go last, with defaults."""

    number: int
    key_term: int
    digest: bytes
    mac: bytes

    def is_authentic(self, keyring: Keyring) -> bool:
        key = keyring.terms.get(self.key_term)
        return key is not None and hmac.compare_digest(self.mac, _tag(key.key, self.digest))


class _Body(Struct, frozen=True, array_like=True):
    header: Header
    entries: Raw


class _Outline(Struct, frozen=True, array_like=True, gc=False):
    """A `WriteSet` whose changes stay encoded."""

    time_ns: int
    puts: Raw
    deletes: Raw


_decode_outline = msgpack.Decoder(_Outline).decode


class Segment:
    """The segment with these bytes, which was found under this number.

    Args:
        sha256: of all its bytes, from the writer that has just hashed them. The checksum is then not verified, because
            hashing is most of what an archive costs.

    Raises:
        Corrupt: it is damaged, has another number, or a newer version wrote it.
    """

    def __init__(self, encoded: bytes, number: int, sha256: str = "") -> None:
        self.encoded = encoded
        self.checksum = encoded[-_HASH_BYTES:]
        self.sha256 = sha256
        content = memoryview(encoded)[:-_HASH_BYTES]
        if not sha256:
            is_segment = encoded.startswith(_MAGIC[:-1])  # of any version
            if not is_segment or hashlib.sha256(content).digest() != self.checksum:
                raise Corrupt(f"segment {number} is damaged: its checksum is wrong")
        if not encoded.startswith(_MAGIC):
            raise UnsupportedFormat(f"segment {number} was written by a newer version of Conclave")
        try:
            body = msgpack.decode(content[len(_MAGIC) : -_HASH_BYTES], type=_Body)
        except (DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise Corrupt(f"segment {number} is damaged: it does not decode") from error
        self.header = body.header
        self._entries = body.entries
        if self.header.number != number:
            raise Corrupt(f"segment {number} is misplaced: it has the content of segment {self.header.number}")
        if not 1 <= self.header.base.first_segment <= self.header.base.segment <= number:
            raise Corrupt(f"segment {number} is damaged: it names a later base snapshot")

    @property
    def entries(self) -> list[Entry]:
        """The entries, decoded at each call; raises `Corrupt`."""
        try:
            return msgpack.decode(self._entries, type=list[Entry])
        except (DecodeError, RecursionError) as error:
            raise Corrupt(f"segment {self.header.number} is damaged: its entries do not decode") from error

    def check_link(self, previous: Segment) -> None:
        """Raise `Corrupt` unless this segment was written after that one."""
        if self.header.previous != previous.checksum:
            raise Corrupt(
                f"segment {self.header.number} does not follow segment {previous.header.number}: "
                "one of them was changed, or belongs to another archive"
            )

    def is_authentic(self, keyring: Keyring) -> bool:
        """Whether a key of this keyring made the tag."""
        return self.tag().is_authentic(keyring)

    def tag(self) -> Tag:
        content = memoryview(self.encoded)[: -2 * _HASH_BYTES]
        mac = self.encoded[-2 * _HASH_BYTES : -_HASH_BYTES]
        return Tag(self.header.number, self.header.key_term, hashlib.sha256(content).digest(), mac)


def entry_of(index: int, term: int, data: bytes, ahead_ns: int) -> Entry:
    """Return an applied entry without its request id and its response, which can hold key shares.

    An entry that stages records for a restore (`storage/state/writeset.py`) is returned without data.

    Args:
        ahead_ns: the cluster's time minus the wall clock, when the entry was applied.
    """
    if not data:
        return Entry(index, term, 0, b"")
    # The first byte is the version. The outline has only the first fields of a write set, so encoding it drops the others.
    outline = _decode_outline(memoryview(data)[1:])
    kept = data[:1] + msgpack.encode(outline) if data[0] == VERSION else b""
    return Entry(index, term, date_ns=outline.time_ns - ahead_ns, data=kept)


def next_segment(
    previous: Segment | None,
    entries: Sequence[Entry],
    keyring: Keyring,
    *,
    owner: str,
    version: int,
    until_ns: int,
    last: Position,
    base: Base | None = None,
    reset_ns: int | None = None,
    keyrings: dict[bytes, bytes] | None = None,
    generation: int = 0,
    is_primary: bool = False,
    is_final: bool = False,
    breaks: dict[int, int] | None = None,
    retention: tuple[int, int] | None = None,
    active_term: int = 0,
) -> Segment:
    """Return the segment that follows `previous`. Without entries it is a heartbeat, and with another owner a claim.

    Args:
        until_ns: see `Header`; raised to the date of the last entry.
        base: a new one. Without a reset, `previous` must have reached its index.
        reset_ns: the date of `base`, if the entries follow that instead of `previous`. Another owner needs it.
        generation: the owner's; raised to what `previous` requires.
        active_term: the active key term of a keyring that the last entry stores; 0 without one.

    Raises:
        WrongKey: the keyring lacks the key term for the tag.
    """
    header = _continued(previous, base) if reset_ns is None else _reset(previous, base, owner, reset_ns)
    assert header.owner == owner, "another owner has another log"
    assert last.index >= header.after_index, "only a reset goes back in the log"
    dated = []
    date_ns = header.since_ns
    for entry in entries:
        assert header.after_index < entry.index <= last.index, "an entry is in one segment"
        if entry.data:
            # Dates never go back, and each entry must be later than `since_ns`, which this segment does not cover.
            date_ns = max(date_ns, entry.date_ns, header.since_ns + 1)
            dated.append(Entry(entry.index, entry.term, date_ns, entry.data))
    # The key term for the next segment's tag must exist at the end of this segment. `keyring.active` can be newer than
    # that, so the term comes from the entries. The records of an entry that stores a new keyring can still have the
    # previous term; `active_term` then has the new one.
    next_key_term = max(header.key_term, _last_key_term(dated), active_term)
    if previous is None:
        generation_min = 1
    elif header.is_claim:
        generation_min = previous.header.generation + 1
    else:
        generation_min = previous.header.generation
    header = structs.replace(
        header,
        version=version,
        last=last,
        until_ns=max(until_ns, date_ns),
        next_key_term=next_key_term,
        keyrings=keyrings,
        stored_generation=max(generation, generation_min),
        is_primary=is_primary,
        is_final=is_final,
        breaks=breaks,
        retention=retention,
    )
    return encode_segment(header, dated, keyring)


def claim_after(
    previous: Segment, keyring: Keyring, *, owner: str, generation: int = 0, is_forced: bool = False
) -> Segment:
    """Return the claim of a promotion, which needs no new base; raises like `next_segment`.

    It restores the same state as `previous`. No log continues at its position, so the owner's next segment is a reset.
    """
    header = _continued(previous, None)
    last = structs.replace(header.last, digest=b"")
    claims = (*header.claims, header.number)
    header = structs.replace(
        header,
        owner=owner,
        claims=claims,
        last=last,
        is_forced=is_forced,
        stored_generation=max(generation, previous.header.generation + 1),
        is_primary=True,
        is_final=False,
    )
    return encode_segment(header, [], keyring)


def _continued(previous: Segment | None, base: Base | None) -> Header:
    """Return the draft of the header for a segment whose entries follow `previous`. `base` is a new one, or None."""
    assert previous is not None, "an archive begins with a reset"
    old = previous.header
    if base is not None:
        # Dates from the end of `previous` on are restored from the new base. So that base must have no later entry.
        assert old.base.index <= base.index <= old.last.index, "a base serves each date of the segments that name it"
        base = structs.replace(base, segment=old.number + 1, since_ns=old.until_ns)
    base = base or old.base
    return structs.replace(
        old,
        number=old.number + 1,
        previous=previous.checksum,
        base=base,
        after_index=old.last.index,
        since_ns=old.until_ns,
        key_term=max(old.next_key_term, base.key_term),
        keyrings=None,
        breaks=None,
        is_forced=False,
    )


def _reset(previous: Segment | None, base: Base | None, owner: str, date_ns: int) -> Header:
    """Return the draft of the header for a segment whose entries follow a new base with this date."""
    assert base is not None, "a reset needs a base"
    old = previous.header if previous else None
    number = old.number + 1 if old else 1
    claims = old.claims if old else ()
    if old is None or old.owner != owner:  # A new owner's first segment is its claim.
        claims = (*claims, number)
    # A *gap* is a period to which no replay can restore. It usually starts at the end of the previous segment. But if
    # the archive is empty or has no restorable dates, the writer has already put the start into `base`.
    gap_since_ns = base.gap_since_ns
    # Dates are whole nanoseconds, so there is no gap if the reset has the very next date.
    if not gap_since_ns and old and old.until_ns + 1 < date_ns:
        gap_since_ns = old.until_ns
    return Header(
        number=number,
        owner=owner,
        claims=claims,
        previous=previous.checksum if previous else b"",
        version=0,
        base=structs.replace(
            base, first_segment=number, segment=number, since_ns=date_ns, gap_since_ns=gap_since_ns, is_reset=True
        ),
        after_index=base.index,
        last=Position(base.index, 0),
        since_ns=date_ns,
        until_ns=date_ns,
        key_term=base.key_term,
        next_key_term=base.key_term,
    )


def _last_key_term(entries: Sequence[Entry]) -> int:
    """Return the key term of the last record that the keyring has encrypted, or 0."""
    for entry in reversed(entries):
        for key, value in reversed(WriteSet.decode(entry.data).puts):
            if key not in CLEAR_KEYS:
                return key_term_of(value)
    return 0


def encode_segment(header: Header, entries: Sequence[Entry], keyring: Keyring) -> Segment:
    """Return a segment with its tag and checksum; raises like `next_segment`."""
    if header.key_term not in keyring.terms:
        raise WrongKey(f"segment {header.number} needs key term {header.key_term}, which this cluster lacks")
    body = msgpack.encode((header, entries))
    # One running hash gives three digests: the input of the tag, the checksum, and the SHA-256 of the whole segment.
    digest = hashlib.sha256(_MAGIC)
    digest.update(body)
    tag = _tag(keyring.terms[header.key_term].key, digest.digest())
    digest.update(tag)
    encoded = b"".join((_MAGIC, body, tag, digest.digest()))
    assert len(encoded) <= SEGMENT_BYTES_MAX, "a reader must accept each segment"
    digest.update(encoded[-_HASH_BYTES:])
    return Segment(encoded, header.number, digest.hexdigest())


def _tag(key: bytes, digest: bytes) -> bytes:
    return hashlib.blake2b(digest, digest_size=_HASH_BYTES, key=key, person=b"conclave.segment").digest()
