"""The bytes of segments, and the rules for their headers."""

import asyncio

import pytest

from conclave.storage.archive.bundle import Contents
from conclave.storage.archive.segment import Base, Position, Segment, claim_after, entry_of, next_segment
from conclave.storage.barrier.keyring import DataKey, Keyring
from conclave.storage.errors import Corrupt, UnsupportedFormat, WrongKey
from conclave.storage.state.writeset import Stage, WriteSet
from tests.storage.archive.fuzz import with_checksum
from tests.storage.archive.histories import History, replayed

KEYRING = Keyring(1, {1: DataKey(bytes(32), 0)}, bytes(32))
BASE = Base("v-000000000001-0123456789abcdef.snap", 9, b"sum", 4, 1, 1)
WRITE = WriteSet(30, [(b"k" * 32, b"\1\0\0\0\1value")], [b"d" * 32])
GOLDEN = bytes.fromhex(
    "434e434c5345470192dc001301a1639101c400069ad924762d3030303030303030303030312d303132333435363738396162636465662e73"
    "6e617009c40373756d040101010a00c304930902c401680a280101c0c201c2c2c0923c03919405021bc45601931e9192c4206b6b6b6b6b6b"
    "6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6bc40a010000000176616c756591c420646464646464646464646464646464"
    "646464646464646464646464646464646474a25001eb32bc56c465c1423b84cefd017948e90a37ff4e2989f28c2a7aca7723fb5fe991f048"
    "fec028de15543388091beac802db29cc157538cc232d77a3f2"
)
WITHOUT_GENERATION = bytes.fromhex(
    "434e434c53454701929e01a1639101c400069ad924762d3030303030303030303030312d303132333435363738396162636465662e736e61"
    "7009c40373756d040101010a00c304930902c401680a280101c0c2919405021bc45601931e9192c4206b6b6b6b6b6b6b6b6b6b6b6b6b6b6b"
    "6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6bc40a010000000176616c756591c420646464646464646464646464646464646464646464646464"
    "646464646464646493ebb839d912f26f6e3fa2b90d34831b6ef22142814c0548d283b710183bfdc6c8c28c39ea7d8b66e44bbebba1a37491"
    "f8c4a93cd599b658b587e89edbaa372b"
)


def first(entries):
    last = Position(9, 2, b"h")
    return next_segment(
        None, entries, KEYRING, owner="c", version=6, until_ns=40, last=last, base=BASE, reset_ns=10, retention=(60, 3)
    )


def test_the_bytes_of_a_segment_never_change():
    assert first([entry_of(5, 2, WRITE.encode(), 3)]).encoded == GOLDEN
    assert [(each.date_ns, WriteSet.decode(each.data)) for each in Segment(GOLDEN, 1).entries] == [(27, WRITE)]
    assert Segment(GOLDEN, 1).is_authentic(KEYRING)


def test_a_segment_of_release_0_3_has_the_generation_of_its_claims():
    segment = Segment(WITHOUT_GENERATION, 1)

    assert (segment.header.generation, segment.entries) == (1, Segment(GOLDEN, 1).entries)
    assert segment.header.retention is None
    assert segment.is_authentic(KEYRING)


def test_the_start_of_a_bundle_never_changes():
    numbers = b"".join(number.to_bytes(8, "big") for number in range(1, 6))

    assert Contents(1, 2, 3, 4, 5).encode() == b"CNCLBDL\1" + numbers + bytes.fromhex("da6154ea")


def test_any_changed_byte_and_any_cut_is_found():
    for place, byte in enumerate(GOLDEN):
        for damaged in (GOLDEN[:place], GOLDEN[:place] + bytes([byte ^ 1]) + GOLDEN[place + 1 :]):
            with pytest.raises(Corrupt, match="segment 1 is damaged"):
                Segment(damaged, 1)


def test_a_newer_format_is_not_called_damaged():
    with pytest.raises(UnsupportedFormat, match="newer version"):
        Segment(with_checksum(b"CNCLSEG\2" + GOLDEN[8:-32]), 1)


def test_responses_request_ids_and_staged_records_are_left_out():
    forwarded = WriteSet(30, WRITE.puts, WRITE.deletes, b"i" * 16, b"shares").encode()
    staged = WriteSet(31, WRITE.puts, stage=Stage.PUTS).encode()

    assert first([entry_of(5, 2, forwarded, 3), entry_of(6, 2, staged, 3), entry_of(7, 2, b"", 3)]).encoded == GOLDEN


def test_dates_never_go_back():
    segment = first([entry_of(5 + n, 2, WriteSet(time).encode(), 0) for n, time in enumerate([8, 20, 19, 50])])

    assert [entry.date_ns for entry in segment.entries] == [11, 20, 20, 50]
    assert segment.header.until_ns == 50


def test_the_tag_takes_a_new_key_term_one_segment_after_its_first_record():
    history = History()
    history.rotate()

    assert [history.grow(1).head.header.key_term for _ in range(2)] == [1, 2]


def test_a_keyring_without_the_term_writes_nothing():
    history = History()
    history.rotate()
    history.grow(1).keyring = KEYRING

    with pytest.raises(WrongKey, match="key term 2"):
        history.sync()


def test_only_a_new_owner_makes_a_claim():
    history = History()
    history.reset()
    history.owner = "second"
    history.reset()

    assert history.grow(1).head.header.claims == (1, 3)


def test_each_time_is_restored_before_and_after_the_base_of_a_promotion(tmp_path):
    history = History().grow(2)
    history.head, history.owner = claim_after(history.head, history.keyring, owner="second"), "second"
    assert asyncio.run(history.archive.append(history.head))

    assert replayed(history.fetch(), tmp_path) == history.state
    history.reset()
    assert history.grow(1).head.header.claims == (1, 4)
    assert {date_ns: replayed(history.fetch(date_ns), tmp_path) for date_ns in history.states} == history.states
