"""The stored certificates and revocations of a mount, arranged so that no operation has to read them all.

    certs/1a/2/<serial>                     a certificate, below the first digits of its serial number
    certs-by-time/0000/6b/1f/c4/<serial>    empty; the directories spell the second of its expiry
    revoked/…, revoked-by-time/…            the same for revocations

The sealed tree does not keep names in order. These directories do: a page of a listing opens only the directories that it
covers (500 names each at a million certificates), and tidy visits only expired records.
"""

from collections.abc import Iterator
from typing import Final, Generic, TypeVar

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec import Struct

from conclave.core.contract import Storage
from conclave.core.listing import PIECE_NAMES
from conclave.core.records import Records
from conclave.engines.pki.formats import expiry_of, serial_number, serial_text


class Expiring(Struct, frozen=True, array_like=True):
    """A record that tidy may remove some time after `expires_at`."""

    expires_at: int  # seconds since 1970
    authority: str  # the signer of the certificate


class StoredCertificate(Expiring, frozen=True):
    """An issued certificate. New fields go last, with defaults."""

    der: bytes

    @property
    def certificate(self) -> x509.Certificate:
        """The parsed certificate."""
        return x509.load_der_x509_certificate(self.der)


class Revocation(Expiring, frozen=True):
    """The revocation of a certificate. New fields go last, with defaults."""

    revoked_ns: int
    position: int  # in the ledger of its authority


R = TypeVar("R", bound=Expiring)


class Shelf(Generic[R]):
    """Records of one type, by serial number and by expiry."""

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

    def pop(self, storage: Storage, serial: int) -> R | None:
        """Remove a record, and return it."""
        record = self.get(storage, serial)
        if record is not None:
            storage.delete(self._path(serial))
            storage.delete(self._time_path(serial, record))
        return record

    def serials(self, storage: Storage, after: str = "") -> Iterator[list[str]]:
        """Yield the serial numbers after a given one, as sorted texts. Each piece takes bounded work, and may be empty."""
        start = f"{after[:2]}/{after[3:4]}"
        for first in storage.list(self._directory, after=after[:2]):
            for second in storage.list(f"{self._directory}/{first}"):
                if first + second < start:
                    continue
                found: list[str] = []
                for names in _pieces(storage, f"{self._directory}/{first}{second}", PIECE_NAMES):
                    found += names
                    yield []
                yield sorted(name for name in found if name > after)

    def expired(self, storage: Storage, before: int, limit: int) -> list[int]:
        """Return up to `limit` serial numbers whose records expired before this second, the oldest first."""
        found: list[int] = []
        top, end = f"{self._directory}-by-time/", _time_directory(max(0, before))
        walk = [""]
        while walk and len(found) < limit:
            below = walk.pop()
            if len(below) < len(end):
                walk += [below + name for name in reversed(storage.list(top + below)) if below + name < end]
            else:
                found += [int(name, 16) for name in next(_pieces(storage, top + below, limit - len(found)))]
        return found

    def _path(self, serial: int) -> str:
        text = serial_text(serial)
        return f"{self._directory}/{text[:2]}/{text[3:4] or '0'}/{text}"

    def _time_path(self, serial: int, record: R) -> str:
        return f"{self._directory}-by-time/{_time_directory(record.expires_at)}{serial:x}"


CERTIFICATES: Final = Shelf("certs", StoredCertificate)
REVOCATIONS: Final = Shelf("revoked", Revocation)


def find_certificate(storage: Storage, serial: str) -> StoredCertificate | None:
    """Return the certificate with a serial number, as a client writes it."""
    number = serial_number(serial)
    return None if number is None else CERTIFICATES.get(storage, number)


def store_certificate(storage: Storage, certificate: x509.Certificate, authority: str) -> None:
    """Store a certificate that an authority of this mount has signed."""
    record = StoredCertificate(expiry_of(certificate), authority, certificate.public_bytes(Encoding.DER))
    CERTIFICATES.put(storage, certificate.serial_number, record)


def _time_directory(seconds: int) -> str:
    digits = f"{seconds:010x}"
    return f"{digits[:4]}/{digits[4:6]}/{digits[6:8]}/{digits[8:]}/"


def _pieces(storage: Storage, directory: str, size: int) -> Iterator[list[str]]:
    assert isinstance(storage, Records), "engines get this type"
    cursor = b""
    while True:
        names, cursor = storage.directory.list_piece(directory, cursor, limit=size)
        yield names
        if not cursor:
            return
