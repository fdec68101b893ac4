"""The field `chain` of an audit record, its keyed hash, and checkpoints. Pure.

A change to an audit log must be detectable. So each record ends with a MAC that also covers the MAC of the previous record,
which reveals a changed or missing record. A `Checkpoint` in the cluster's state reveals a missing end.

    {"time":…,"chain":"LOG.NODE.RUN.NUMBER.LENGTH.PREVIOUS.MAC"}

    LOG       a device with its destination; starts with "s" if a syslog daemon adds headers, otherwise with "r"
    NODE      a hash of the node's id
    RUN       an uninterrupted series of records under one key; the ids of a node's runs ascend
    NUMBER    the record's position in its run, from 1
    LENGTH    the bytes before the field, with the device's prefix
    PREVIOUS  the MAC of the previous record; in record 1, the node's previous run and its number of records
    MAC       keyed BLAKE2s of the SHA-256 digest of everything before it

To verify a log, a client sends the server a *claim* for each record: the digest that the client has computed, followed by the
record's MAC. The server checks that they belong together. So the key never leaves the server, and no record is sent to it.
"""

import hmac
import re
from collections.abc import Iterable
from hashlib import blake2s, sha256
from typing import Final, NamedTuple

from msgspec import Struct

DIGEST_BYTES: Final = 32
MAC_BYTES: Final = 16
CLAIM_BYTES: Final = DIGEST_BYTES + MAC_BYTES
CLAIMS_MAX: Final = 1000
"""Limit of records in one request for verification; comparing them takes about 1 ms."""
FIELD_START: Final = b',"chain":"'
NO_PREVIOUS: Final = b"0" * 32
# The id of a run has 20 hex digits, of which the first 12 are its time (`run_id`).
_TIME_DIGITS: Final = 12
_RUN_DIGITS: Final = 20
_FIELD: Final = re.compile(
    rb"""
    ,"chain":"
    (?P<log> [rs][0-9a-f]{8} ) \.
    (?P<node> [0-9a-f]{8} ) \.
    (?P<run> [0-9a-f]{20} ) \.
    (?P<number> [0-9]{1,14} ) \.
    (?P<length> [0-9]{1,10} ) \.
    (?P<previous> [0-9a-f]{32} ) \.
    (?P<mac> [0-9a-f]{32} )
    "\}
    """,
    re.VERBOSE,
)


class Checkpoint(Struct, array_like=True, frozen=True):
    """The last confirmed record of a run. Stored and sent; new fields go last, with defaults."""

    log: str
    device: str  # its path
    node_id: str
    run: str
    records: int
    mac: str
    time_ns: int
    epoch: str = ""  # names the run's key; see `storage/barrier/derived_keys.py`
    is_final: bool = False  # the run has certainly no further record

    @property
    def progress(self) -> tuple[int, bool]:
        """Orders the checkpoints of a run."""
        return self.records, self.is_final


class Link(NamedTuple):
    """The parsed field `chain` of one line.

    Attributes:
        start: the offset of the hashed text in the line. Text before it, such as a syslog header, is not covered.
        claim: the digest of the hashed text, and the MAC, for `valid_claims`.
    """

    log: str
    node: str
    run: str
    number: int
    previous: str
    mac: str
    start: int
    claim: bytes

    @property
    def has_header(self) -> bool:
        """Whether a syslog daemon has put text before the record."""
        return self.log.startswith("s")

    @property
    def previous_run(self) -> tuple[str, int] | None:
        """The node's previous run and its number of records, if this record starts a run after another."""
        if self.number != 1 or self.previous.encode() == NO_PREVIOUS:
            return None
        return self.previous[:_RUN_DIGITS], int(self.previous[_RUN_DIGITS:], 16)


class Linker:
    """Adds the field to the records of a device. The device writes `prefix` before each record, so that is hashed, too."""

    def __init__(self, key: bytes, prefix: bytes) -> None:
        self._new_mac = keyed_hash(key).copy
        self._new_digest = sha256(prefix).copy
        self._prefix_bytes = len(prefix)

    def linked(
        self, lines: list[bytes], label: bytes, tail: tuple[int, bytes]
    ) -> tuple[list[bytes], tuple[int, bytes]]:
        """Return the lines with the field, and the new tail.

        Args:
            lines: JSON objects, without the device's prefix and without a line break.
            label: LOG.NODE.RUN.
            tail: NUMBER and MAC of the record before these lines.
        """
        number, mac = tail
        linked = []
        for line in lines:
            number += 1
            length = self._prefix_bytes + len(line) - 1  # The field takes the place of the closing brace.
            hashed = line[:-1] + b',"chain":"%b.%d.%d.%b.' % (label, number, length, mac)
            digest = self._new_digest()
            keyed = self._new_mac()
            digest.update(hashed)
            keyed.update(digest.digest())
            mac = keyed.hexdigest().encode()
            linked.append(b"".join((hashed, mac, b'"}')))  # Formatting would copy the record twice.
        return linked, (number, mac)


def link_of(line: bytes) -> Link | None:
    """Return the field at the end of a line without its line break; None if it has none."""
    at = line.rfind(FIELD_START)
    found = _FIELD.fullmatch(line, at) if at >= 0 else None
    if found is None:
        return None
    log, node, run, number, length, previous, mac = map(bytes.decode, found.groups())
    start = max(0, at - int(length))
    digest = sha256(memoryview(line)[start : found.start("mac")]).digest()
    return Link(log, node, run, int(number), previous, mac, start, claim=digest + bytes.fromhex(mac))


def valid_claims(key: bytes, claims: bytes, positions: Iterable[int]) -> list[int]:
    """Return those of the positions whose claim is valid under this key. `claims` has `CLAIM_BYTES` for each position."""
    keyed = keyed_hash(key)
    valid = []
    for position in positions:
        at = position * CLAIM_BYTES
        mac = keyed.copy()
        mac.update(claims[at : at + DIGEST_BYTES])
        if hmac.compare_digest(mac.digest(), claims[at + DIGEST_BYTES : at + CLAIM_BYTES]):
            valid.append(position)
    return valid


def keyed_hash(key: bytes) -> blake2s:
    """Return the state whose copies turn digests into MACs."""
    return blake2s(key=key, digest_size=MAC_BYTES)


def log_id(key: bytes, path: str, kind: str, destination: str) -> str:
    """Return the id of a device's log. It differs between clusters, and stays if the device is enabled again."""
    named = f"{path}\0{kind}\0{destination}".encode(errors="replace")
    return ("s" if kind == "syslog" else "r") + blake2s(named, key=key, digest_size=4, person=b"log").hexdigest()


def node_tag(node_id: str) -> str:
    """Return the name of a node in its records."""
    return sha256(node_id.encode(errors="replace")).hexdigest()[:8]


def run_id(now_ns: int, random: bytes, previous: Checkpoint | None) -> str:
    """Return the id of a new run: the time in milliseconds and 4 random bytes, both in hex.

    If the clock is not ahead of the previous run's time, that time plus 1 ms is used, so that the ids ascend.
    """
    earliest_ms = int(previous.run[:_TIME_DIGITS], 16) + 1 if previous else 0
    return f"{max(now_ns // 10**6, earliest_ms):012x}{random.hex()}"


def started_ns(run: str) -> int:
    """Return the time of a run's first record."""
    return int(run[:_TIME_DIGITS], 16) * 10**6


def link_to(previous: Checkpoint | None) -> bytes:
    """Return the part PREVIOUS of a run's first record."""
    return f"{previous.run}{previous.records:012x}".encode() if previous else NO_PREVIOUS
