"""The stored certificates and revocations of a mount, arranged so that no operation has to read them all.

    certs-dated/40/6b/1f/c4/07/9a/<serial>  a certificate whose serial number starts with its expiry (`encoding/serials.py`)
    certs/1a/2/<serial>                     any other certificate, below the first digits of its serial number
    certs-by-time/006b/1f/c4/07/<serial>    empty, for such a certificate; the directories spell the second of its expiry
    revoked-dated/…, revoked/…, revoked-by-time/…   the same for revocations

The encrypted tree does not keep names in order. These directories do: a page of a listing opens only the directories that it
covers, and *tidy*, the job that cleans up, visits only the expired records. The certificates of one second share a
directory, so a flush writes few pages.

The first kind of record is *dated*: its path is sorted by both serial number and expiry. Others, such as imported
certificates, need the index by time. `SerialStore` keeps the dated records, and passes the others to an
`IndexedSerialStore`.
"""

from collections.abc import Callable, Iterator
from functools import partial
from heapq import merge
from typing import Final, NamedTuple

from msgspec import Struct

from conclave.engines.pki.encoding.formats import expiry_of, serial_number, serial_text
from conclave.engines.pki.encoding.serials import expiry_in, first_serial
from conclave.sdk import PIECE_NAMES, Context, Records, Storage
from conclave.sdk.listing import sorted_pieces
from conclave.sdk.x509 import Certificate

_DATED_CHARACTERS: Final = len("40/6b/1f/c4/07/9a/")
_CROWDED_NAMES: Final = 1024
"""A directory of this size gets a cache of its sorted names. A role with `not_after` puts all its certificates into few."""
type _Run = Iterator[list[str]]
"""Serial numbers as sorted strings, in pieces. Each piece takes bounded work, and may be empty."""


class Place(NamedTuple):
    """The place of a record in the order of expiry."""

    expires_at: int  # seconds since 1970
    serial: int


PAUSE: Final = Place(-1, -1)
"""Not a record. `by_expiry` yields it after reading each piece of a directory, so that its caller can let other requests run.
It sorts before every real place, so `heapq.merge` passes it on at once."""


class Expiring(Struct, frozen=True, array_like=True):
    """A record that tidy may remove some time after `expires_at`."""

    expires_at: int  # seconds since 1970
    authority: str  # the signer of the certificate


class StoredCertificate(Expiring, frozen=True):
    """An issued certificate. New fields go last, with defaults."""

    der: bytes

    @property
    def certificate(self) -> Certificate:
        return Certificate(self.der)


class Revocation(Expiring, frozen=True):
    """The revocation of a certificate. New fields go last, with defaults."""

    revoked_ns: int
    position: int  # in the CRL store of its authority


class IndexedSerialStore[R: Expiring]:
    """Records of one type, by any serial number, with an index by expiry."""

    def __init__(self, directory: str, record_type: type[R]) -> None:
        self._directory = directory
        self._type = record_type

    def get(self, storage: Storage, serial: int) -> R | None:
        """Return the record of a serial number."""
        return storage.get(self._path(serial), self._type)

    def put(self, storage: Storage, serial: int, record: R) -> None:
        """Store a new record."""
        storage.put(self._path(serial), record)
        storage.put(self._time_path(serial, record), b"")

    def remove(self, storage: Storage, serial: int) -> None:
        """Remove the record of a serial number, if there is one."""
        record = storage.get(self._path(serial), self._type)
        if record is not None:
            storage.delete(self._path(serial))
            storage.delete(self._time_path(serial, record))

    def serials(self, storage: Storage, after: str = "") -> _Run:
        """Return the serial numbers after a given one."""
        return _run(storage, top=f"{self._directory}/", characters=len("1a/2/"), after=after)

    def expired(self, storage: Storage, before: int, limit: int) -> list[int]:
        """Return up to `limit` serial numbers whose records expired before this second."""
        return _serials_before(storage, f"{self._directory}-by-time/", _time_directory(max(0, before)), limit)

    def by_expiry(self, storage: Storage, after: Place) -> Iterator[Place]:
        """Yield the places after a given one, in order, with pauses."""
        top = f"{self._directory}-by-time/"
        start = _time_directory(after.expires_at)
        for directory in _directories(storage, top, len(start), partial(_reaches, start)):
            expires_at = int(directory.removeprefix(top).replace("/", ""), 16)
            found: list[Place] = []
            for names in _pieces(storage, directory, PIECE_NAMES):
                found += (Place(expires_at, int(name, 16)) for name in names)
                yield PAUSE
            yield from sorted(place for place in found if place > after)

    def _path(self, serial: int) -> str:
        # "1a:2b:…" lies in "1a/2/". A serial number of one byte has no third digit, so "1a" lies in "1a/0/".
        text = serial_text(serial)
        return f"{self._directory}/{text[:2]}/{text[3:4] or '0'}/{text}"

    def _time_path(self, serial: int, record: R) -> str:
        return f"{self._directory}-by-time/{_time_directory(record.expires_at)}{serial:x}"


class SerialStore[R: Expiring]:
    """Records of one type. A record needs no index entry if its serial number starts with its expiry."""

    def __init__(self, directory: str, record_type: type[R]) -> None:
        self._dated = f"{directory}-dated/"
        self._type = record_type
        self._others = IndexedSerialStore(directory, record_type)

    def get(self, storage: Storage, serial: int) -> R | None:
        """Return the record of a serial number."""
        return storage.get(self._path(serial), self._type) or self._others.get(storage, serial)

    def put(self, storage: Storage, serial: int, record: R) -> None:
        """Store a new record."""
        if expiry_in(serial) == record.expires_at:
            storage.put(self._path(serial), record)
        else:
            self._others.put(storage, serial, record)

    def remove(self, storage: Storage, serial: int) -> None:
        """Remove the record of a serial number, if there is one."""
        if not storage.delete(self._path(serial)):
            self._others.remove(storage, serial)

    def serials(self, storage: Storage, after: str = "") -> list[_Run]:
        """Return the serial numbers after a given one, in two sorted runs: the dated records, and the others."""
        return [_run(storage, self._dated, _DATED_CHARACTERS, after), self._others.serials(storage, after)]

    def expired(self, storage: Storage, before: int, limit: int) -> list[int]:
        """Return up to `limit` serial numbers whose records expired before this second."""
        end = _dated_directory(serial_text(first_serial(max(0, before))))
        found = _serials_before(storage, self._dated, end, limit)
        return found + self._others.expired(storage, before, limit - len(found))

    def by_expiry(self, storage: Storage, after: Place) -> Iterator[Place]:
        """Yield the places after a given one, in order, with pauses."""
        return merge(self._dated_by_expiry(storage, after), self._others.by_expiry(storage, after))

    def _dated_by_expiry(self, storage: Storage, after: Place) -> Iterator[Place]:
        # The walk continues after a serial number, but `after` may be an undated record with any number. So that number is
        # clamped to the range of dated numbers for its second of expiry: from just before the first to the last.
        before_first = first_serial(after.expires_at) - 1
        last = first_serial(after.expires_at + 1) - 1
        clamped = min(max(after.serial, before_first), last)
        for texts in _run(storage, self._dated, _DATED_CHARACTERS, serial_text(clamped)):
            yield PAUSE
            for text in texts:
                serial = int(text.replace(":", ""), 16)
                yield Place(expiry_in(serial), serial)

    def _path(self, serial: int) -> str:
        text = serial_text(serial)
        return f"{self._dated}{_dated_directory(text)}{text}"


CERTIFICATES: Final = SerialStore("certs", StoredCertificate)
REVOCATIONS: Final = SerialStore("revoked", Revocation)


def find_certificate(storage: Storage, serial: str) -> StoredCertificate | None:
    """Return the certificate with a serial number, as a client writes it."""
    number = serial_number(serial)
    return None if number is None else CERTIFICATES.get(storage, number)


def store_certificate(ctx: Context, certificate: Certificate, authority: str) -> None:
    """Store a certificate that an authority of this mount has signed."""
    record = StoredCertificate(expiry_of(certificate), authority, certificate.der)
    CERTIFICATES.put(ctx.storage, certificate.serial_number, record)


def _dated_directory(serial: str) -> str:
    """Return "40/6b/1f/c4/07/9a/" for the serial number "40:6b:1f:c4:07:9a:…"."""
    return serial[:_DATED_CHARACTERS].replace(":", "/")


def _time_directory(seconds: int) -> str:
    """Return "006b/1f/c4/07/" for the second 0x6b1fc407."""
    digits = f"{seconds:010x}"
    return f"{digits[:4]}/{digits[4:6]}/{digits[6:8]}/{digits[8:]}/"


def _run(storage: Storage, top: str, characters: int, after: str) -> _Run:
    """Yield the serial numbers below `top` that sort after `after`, in order.

    `characters` is the length of the path from `top` to the directories with the records, such as 5 for "1a/2/". An empty
    piece lets the caller pause while a directory is being read.
    """

    def is_wanted(below: str) -> bool:
        serial_prefix = below[:-1].replace("/", ":")
        return _reaches(after, serial_prefix)

    assert isinstance(storage, Records), "engines get this type"
    for directory in _directories(storage, top, characters, is_wanted):
        if storage.directory.count(directory, limit=_CROWDED_NAMES) == _CROWDED_NAMES:
            yield from sorted_pieces(storage, directory, after)
            continue
        found: list[str] = []
        for names in _pieces(storage, directory, PIECE_NAMES):
            found += names
            yield []
        yield sorted(name for name in found if name > after)


def _reaches(start: str, prefix: str) -> bool:
    """Tell whether a name with this prefix can sort at or after `start`. For "1a/2", "1a/" can, and "19/" cannot."""
    return prefix >= start[: len(prefix)]


def _serials_before(storage: Storage, top: str, end: str, limit: int) -> list[int]:
    """Return up to `limit` serial numbers from the directories before `end`."""
    found: list[str] = []
    directories = _directories(storage, top, len(end), lambda below: below < end)
    while len(found) < limit and (directory := next(directories, "")):
        found += next(_pieces(storage, directory, size=limit - len(found)))  # Only the first piece is read.
    return [int(name.replace(":", ""), 16) for name in found]


def _directories(storage: Storage, top: str, characters: int, is_wanted: Callable[[str], bool]) -> Iterator[str]:
    """Yield, in order, the directories whose path below `top` has this length.

    The walk is depth first, and skips a whole subtree if `is_wanted` rejects its path. To reach "1a/2/", it asks about
    "1a/" and then about "1a/2/".
    """
    stack = [""]  # paths below `top`; the lowest one is last
    while stack:
        below = stack.pop()
        if len(below) < characters:
            children = [below + name for name in storage.list(top + below)]
            stack += filter(is_wanted, reversed(children))
        else:
            yield top + below


def _pieces(storage: Storage, directory: str, size: int) -> Iterator[list[str]]:
    """Yield the names in a directory, unsorted, in at least one piece."""
    assert isinstance(storage, Records), "engines get this type"
    cursor = b""
    while True:
        names, cursor = storage.directory.list_piece(directory, cursor, limit=size)
        yield names
        if not cursor:
            return


def emit_certificate(ctx: Context, event_type: str, serial: int, not_after: int) -> None:
    """Record an event about a certificate, whether or not it is stored."""
    text = serial_text(serial)
    ctx.emit(event_type, f"cert/{text}", serial_number=text, not_after=not_after)
