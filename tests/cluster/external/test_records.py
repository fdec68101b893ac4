"""The records of a store: their bytes never change, and damage is noticed."""

import msgspec
import pytest

from conclave.cluster.external import records
from conclave.cluster.external.records import TERMS_MAX, Batch, Checkpoint, Head, Registration, Term
from conclave.cluster.transport.frames import Announce
from conclave.storage.checksums import checksum
from conclave.storage.errors import Corrupt, UnsupportedFormat

TERM = Term(2, 77, 5)
HEAD = Head("id", 1, b"\xaa", True, 9, (TERM,), True, 6, 5, Checkpoint(4, 3, 6, 1000), 200, 4, 3, 8)
GOLDEN = [
    (Head("id", 1, b"\xaa"), "019ea3aff39ea2696401c401aac20090c20000940000000000000000"),
    (HEAD, "012c9229a29ea2696401c401aac3099193024d05c3060594040306cd03e8ccc8040308"),
    (Head("id", 6, b"\xaa", is_renewable=True), "015c84bdf29fa2696406c401aac20090c20000940000000000000000c3"),
    (Batch(TERM, 5, [b"", b"entry"]), "01a8d381b89393024d050592c400c405656e747279"),
]


@pytest.mark.parametrize(("record", "golden"), GOLDEN)
def test_a_record_keeps_its_bytes(record, golden):
    assert records.encode(record).hex() == golden
    assert records.decode(bytes.fromhex(golden), type(record)) == record


def test_a_stored_registration_stays_readable():
    stored = bytes.fromhex(
        "01b598e6eb944d9fa26e31a3613a31a8687474703a2f2f61a5302e312e30a161c20606020000c20000940000cb0000000000000000c2c303"
    )

    assert records.decode(stored, Registration) == Registration(
        77, Announce("n1", "a:1", "http://a", "0.1.0", "a", False, 6, 6, 2), True, 3
    )


def test_the_keys_keep_their_form():
    keys = records.batch_key(255), records.chunk_key(16), records.node_key("bü:8201")

    assert keys == ("data/log/00000000000000ff", "data/state/0000000000000010", "node/b\\xfc:8201")


def test_every_changed_or_missing_byte_is_noticed():
    stored = records.encode(HEAD)

    for at in range(len(stored)):
        for damaged in (stored[:at], stored[:at] + bytes([stored[at] ^ 1]) + stored[at + 1 :]):
            with pytest.raises(Corrupt):
                records.decode(damaged, Head)


def test_a_record_of_another_kind_does_not_decode():
    body = msgspec.msgpack.encode({"a": 1})

    with pytest.raises(Corrupt, match="does not decode"):
        records.decode(b"\x01" + checksum(body).to_bytes(4) + body, Head)


def test_a_newer_format_asks_for_an_upgrade():
    with pytest.raises(UnsupportedFormat, match="upgrade"):
        records.decode(b"\x02" + records.encode(HEAD)[1:], Head)


@pytest.mark.parametrize(
    ("index", "term", "expected"),
    [(6, TERM, True), (7, TERM, False), (5, Term(2, 78, 5), False), (4, Term(1, 1, 1), True), (6, None, True)],
)
def test_a_head_includes_an_entry_unless_index_or_term_contradict(index, term, expected):
    assert HEAD.includes(index, term) is expected


def test_a_head_remembers_only_the_latest_terms():
    head = HEAD

    for leader in range(20):
        head = head.claimed_by(leader)

    assert (len(head.terms), head.term.number) == (TERMS_MAX, 22)
