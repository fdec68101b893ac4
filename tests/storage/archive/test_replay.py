"""A replay gives exactly the state of a date, or fails."""

import asyncio
from io import BytesIO

import pytest
from msgspec import structs

from conclave.storage.archive import sorting
from conclave.storage.archive.bundle import read_contents
from conclave.storage.archive.replay import Replay
from conclave.storage.archive.segment import encode_segment
from conclave.storage.errors import Corrupt, Full, SnapshotMismatch, WrongKey
from conclave.storage.state.scratch import Scratch
from tests.storage.archive.fuzz import try_case
from tests.storage.archive.histories import AHEAD, SECOND, START, History, replayed


@pytest.fixture(autouse=True)
def _small_runs(monkeypatch):
    monkeypatch.setattr(sorting, "RUN_BYTES", 600)
    monkeypatch.setattr(sorting, "BLOCK_BYTES", 150)


@pytest.mark.parametrize("seed", range(10))
def test_each_date_of_a_random_history_gives_its_state(seed, tmp_path):
    history = History(seed=seed).wander(60)

    for date_ns, state in history.states.items():
        assert replayed(history.fetch(date_ns), tmp_path) == state


def test_damage_gives_one_sentence_or_a_true_state(tmp_path):
    assert len({try_case(seed, tmp_path / "file") for seed in range(80)}) > 5


def test_the_cut_is_exact_to_the_nanosecond(tmp_path):
    history = History().grow(3)

    for date_ns in list(history.states)[1:]:
        assert replayed(history.fetch(date_ns - 1), tmp_path) == history.states[date_ns - SECOND]


def test_a_replay_to_the_index_of_a_base_gives_that_base(tmp_path):
    history = History().grow(3)
    history.write()
    base = history.save()
    history.grow(2).sync(base=base)

    plan = asyncio.run(history.archive.find_index(asyncio.run(history.archive.periods())[0], base.index))

    assert replayed(history.fetch(plan=plan), tmp_path) == replayed(history.store.objects[base.name], tmp_path)


def test_a_second_pass_fills_a_scratch_that_another_thread_uses(tmp_path):
    history = History().grow(9)

    def load(replay):
        scratch = Scratch(tmp_path)
        for pairs in replay.records():
            scratch.extend(pairs)
        return scratch

    with Replay(BytesIO(history.fetch()), tmp_path) as replay:
        list(replay.records())
        scratch, result = asyncio.run(asyncio.to_thread(load, replay)), replay.result()
    scratch.put(b"n" * 32, b"new")

    assert dict(scratch.pairs()) == history.state | {b"n" * 32: b"new"}
    assert (result.index, result.version, result.segments) == (history.index, 6, 10)
    assert (result.date_ns, result.time_ns) == (history.date_ns, history.date_ns + AHEAD)
    scratch.close()


def test_a_segment_that_was_added_without_the_keys_is_rejected(tmp_path):
    history = History().grow(1)
    history.keyring = History(seed=1).keyring

    with pytest.raises(SnapshotMismatch, match="segment 3 has a wrong tag"):
        replayed(history.grow(1).fetch(), tmp_path)


def test_a_segment_cannot_bring_its_own_keyring(tmp_path):
    history = History()
    history.keyring = History(seed=1).keyring
    history.rotate()

    with pytest.raises(WrongKey):
        replayed(history.grow(1).fetch(), tmp_path)


@pytest.mark.parametrize("key_term", [0, 1])
def test_a_key_from_before_the_base_makes_no_valid_tag(key_term, tmp_path):
    history = History()
    old = structs.replace(history.keyring, terms={key_term: history.keyring.terms[1]})
    history.rotate()
    history.grow(1).sync(base=history.save())
    header = structs.replace(history.head.header, key_term=key_term)
    history.store.objects[history.archive.segment_name(3)] = encode_segment(header, [], old).encoded

    with pytest.raises(SnapshotMismatch, match="wrong tag"):
        replayed(history.fetch(), tmp_path)


def test_a_bundle_without_segments_is_rejected(tmp_path):
    source = BytesIO(History().fetch())
    contents = read_contents(source)

    with pytest.raises(Corrupt, match="start of the file"):
        replayed(contents._replace(last_segment=0).encode() + source.read(contents.base_bytes), tmp_path)


def test_another_base_of_the_same_cluster_is_rejected(tmp_path):
    history = History()
    bundle = history.fetch(START).replace(history.store.objects[history.head.header.base.name], history.snapshot())

    with pytest.raises(Corrupt, match="was replaced"):
        replayed(bundle, tmp_path)


def test_a_failing_temporary_directory_is_named(tmp_path):
    with pytest.raises(Full, match=r"temporary file in .*absent"):
        replayed(History().grow(9).fetch(), tmp_path / "absent")
