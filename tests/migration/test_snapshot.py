import base64
import gzip
import io
import json
import os
import tarfile
import tracemalloc
import zipfile
from random import Random

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from conclave.core.routing.namespaces import NamespaceSeal
from conclave.core.seal.namespace_seals import unwrapped_key
from conclave.formats import import_stream
from conclave.migration import archive, snapshot
from conclave.migration.errors import Unreadable
from conclave.migration.shares import ShareSeal
from tests.migration import fuzz
from tests.migration.reading import RECORDS, Tree, file_of, packed, read, state_of
from tests.support.vault_snapshots import Keys, entry, members_of, meta_json, tar_of, varint, write_archive

KEYS = Keys(random=Random(0).randbytes)
STORED = dict(KEYS.stored(RECORDS))
STATE = state_of(STORED)
MEMBERS = members_of(STATE, KEYS.seal)
WHOLE = packed(MEMBERS)


@pytest.fixture
def saved(tmp_path):
    def save(content):
        (tmp_path / "old.snap").write_bytes(content)
        return tmp_path / "old.snap"

    return save


def without(records, name):
    return {key: value for key, value in records.items() if key != name}


@pytest.mark.parametrize("seed", range(40))
def test_any_records_are_read_back_with_any_threshold_of_shares(tmp_path, monkeypatch, seed):
    random = Random(seed)
    monkeypatch.setattr(archive, "PIECE_BYTES", random.choice([5, 64, 1000, 1 << 20]))
    total = random.randint(1, 6)
    threshold, product = random.randint(min(2, total), total), random.choice(["vault", "openbao"])
    keys = Keys(product=product, total=total, threshold=threshold, terms=random.randint(1, 4), random=random.randbytes)
    records = {
        random.choice(["auth/", "logical/", "sys/policy/"])
        + "".join(random.choices("aZ/ é\n\0\uffff😀", k=random.randint(1, 90))): random.randbytes(
            random.choice([0, 1, 80, 127, 128, 17_000])
        )
        for _ in range(random.randint(0, min(60, archive.PIECE_BYTES)))  # each piece is a call to a thread
    }
    write_archive(tmp_path / "s", (entry(*each) for each in keys.stored(sorted(records.items()))), keys.seal, seed)

    header, found = read(tmp_path / "s", random.sample(keys.shares, random.randint(threshold, total)))

    assert list(without(found, "core/keyring").items()) == sorted(records.items())
    assert (header.product, header.cluster_id, header.index) == (product, keys.cluster_id, seed)
    assert header.record_count == len(records) + len(keys.own_records())


def test_the_fuzzer_finds_no_other_error(tmp_path):
    assert len({fuzz.try_case(seed, tmp_path / "s") for seed in range(300)}) > 10


def test_no_key_of_the_seal_is_sent_and_unknown_records_of_the_core_are_named(saved):
    copies = ["core/cluster/new", "core/mounts-key", "core/new/a", "core/new/b", "core/upgrade/1"]
    indexes = ["sys/counters/a", "sys/expire/token/a", "sys/token/accessor/a", "sys/token/parent/a"]
    sent = ["core/local-auth", "core/mounts/a", "core/wrapping/jwtkey", "sys/expire/id/a", "sys/token/id/a"]
    records = dict.fromkeys(copies, KEYS.root_key) | dict.fromkeys(indexes + sent, b"x")
    stored = dict(KEYS.stored(sorted(records.items()))) | {"raftchunking/1/0": b"clear", "core/recovery-key": b"blob"}

    header, found = read(saved(file_of(KEYS, stored)), KEYS.shares)

    assert list(found) == ["core/keyring", *sent]
    assert json.loads(found["core/keyring"])["Keys"] == [{"Term": 1, "Value": base64.b64encode(KEYS.terms[1]).decode()}]
    stream = b"".join(import_stream.encode(header, found.items()))
    secrets = [KEYS.root_key, KEYS.unseal_key, *KEYS.shares]
    assert not [each for each in secrets if each in stream or base64.b64encode(each) in stream]
    assert [each.path for each in header.left_out] == ["sys/raw/core/mounts-key", "sys/raw/core/new"]


def test_a_value_of_version_1_has_no_associated_data(saved):
    value = b"\0\0\0\1\1" + bytes(12) + AESGCM(KEYS.terms[1]).encrypt(bytes(12), b"old", None)

    assert read(saved(file_of(KEYS, STORED | {"logical/old": value})), KEYS.shares)[1]["logical/old"] == b"old"


def with_extended_headers():
    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode="w", format=tarfile.PAX_FORMAT) as tar:
        for name, member in MEMBERS.items():
            info = tarfile.TarInfo(name)
            info.size, info.pax_headers = len(member), {"size": str(len(member))}
            tar.addfile(info, io.BytesIO(member))
    return content.getvalue()


@pytest.mark.parametrize(
    "content",
    [
        pytest.param(tar_of(MEMBERS.items()), id="unpacked"),
        pytest.param(with_extended_headers(), id="pax"),
        pytest.param(
            packed(MEMBERS | {"SHA256SUMS": b"".join(reversed(MEMBERS["SHA256SUMS"].splitlines(True)))}), id="order"
        ),
    ],
)
def test_other_forms_of_the_file_give_the_same_records(saved, content):
    assert without(read(saved(content), KEYS.shares)[1], "core/keyring") == dict(RECORDS)


def zipped():
    content = io.BytesIO()
    with zipfile.ZipFile(content, "w") as opened:
        opened.writestr("old.snap", WHOLE)
    return content.getvalue()


def of_another_program(snapshot_id, state):
    meta = meta_json(len(state)).replace(b"bolt-snapshot", snapshot_id)
    return without(members_of(state, KEYS.seal, meta), "SHA256SUMS.sealed")


OTHER_STATE = state_of(without(STORED, "sys/policy/p"))
FAULTS = {
    "empty": (b"", "the file is empty"),
    "text": (b'{"errors":["permission denied"]}\n', "not a Raft snapshot"),
    "gzipped text": (gzip.compress(b"text\n" * 500), "not a Raft snapshot"),
    "zeros": (bytes(5000), "not a Raft snapshot"),
    "zip": (zipped(), "a zip archive"),
    "another tar": (packed({"etc/passwd": b"x"}), "not a Raft snapshot"),
    "conclave": (packed(of_another_program(b"0a" * 16, b"x")), "a snapshot of Conclave"),
    "fetched": (b"CNCLBDL\1", "a snapshot of Conclave"),
    "consul": (packed(of_another_program(b"2-19-1700000000", b"\x81\xa9LastIndex\x13")), "of Consul or Nomad"),
    "cut in the middle": (WHOLE[: len(WHOLE) // 2], "ends too early"),
    "cut at the end": (WHOLE[:-1], "ends too early"),
    "gzip's checksum": (WHOLE[:-8] + bytes(4) + WHOLE[-4:], "its compression is invalid"),
    "two files in one": (WHOLE + WHOLE, "data follows its end"),
    "no sealed sums": (packed(without(MEMBERS, "SHA256SUMS.sealed")), "it has no SHA256SUMS.sealed"),
    "a member twice": (tar_of([*MEMBERS.items(), ("state.bin", STATE)]), "an unexpected member"),
    "a large member": (packed(MEMBERS | {"SHA256SUMS": bytes(2 << 20)}), "an impossible size"),
    "other meta": (packed(MEMBERS | {"meta.json": meta_json(1)}), "its checksums do not match"),
    "other state": (packed(MEMBERS | {"state.bin": OTHER_STATE}), "its checksums do not match"),
    "forged sums": (
        packed(members_of(OTHER_STATE, lambda _: MEMBERS["SHA256SUMS.sealed"])),
        "its sealed checksums do not match",
    ),
    "out of order": (packed(members_of(STATE + entry("a", b"1"), KEYS.seal)), "not in order"),
    "a path twice": (packed(members_of(STATE + entry("z", b"1") * 2, KEYS.seal)), "not in order"),
    "a huge length": (packed(members_of(varint(1 << 34) + STATE, KEYS.seal)), "longer than the file"),
    "an endless length": (packed(members_of(b"\xff" * 99, KEYS.seal)), "length is invalid"),
    "no keyring": (file_of(KEYS, without(STORED, "core/keyring")), "it has no record core/keyring"),
    "no threshold": (file_of(KEYS, STORED | {"core/seal-config": b"{}"}), "core/seal-config is invalid"),
    "a moved value": (
        file_of(KEYS, STORED | {"logical/a/name": STORED["logical/a/one"]}),
        "a record in logical/a does not decrypt",
    ),
    "a value in clear": (file_of(KEYS, STORED | {"x\x1b": b"clear"}), r"a record in x\x1b does not decrypt"),
}


@pytest.mark.parametrize("fault", FAULTS)
def test_a_fault_of_the_file_is_named(saved, fault):
    content, message = FAULTS[fault]

    with pytest.raises(Unreadable) as raised:
        read(saved(content), KEYS.shares)

    assert message in str(raised.value)


@pytest.mark.parametrize(
    ("make", "message"), [(os.mkdir, "a directory"), (os.mkfifo, "cannot be a pipe"), (str, "no such file")]
)
def test_something_that_is_no_file_is_named(tmp_path, make, message):
    make(tmp_path / "s")

    with pytest.raises(Unreadable, match=message):
        read(tmp_path / "s", KEYS.shares)


@pytest.mark.parametrize("start", [b"", varint(1 << 30)], ids=["zeros", "a huge record"])
@pytest.mark.parametrize("kind", [tarfile.REGTYPE, tarfile.XHDTYPE, tarfile.GNUTYPE_LONGNAME])
def test_a_bomb_is_rejected_without_being_unpacked(saved, start, kind):
    member = tarfile.TarInfo("state.bin")
    member.size, member.type = 1 << 32, kind
    file = saved(gzip.compress(member.tobuf() + start) + gzip.compress(bytes(1 << 22)) * 1024)

    tracemalloc.start()
    with pytest.raises(Unreadable):
        read(file, KEYS.shares)
    peak_bytes = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()

    assert peak_bytes < 8 << 20


def test_records_that_must_stay_in_memory_are_limited(saved, monkeypatch):
    monkeypatch.setattr(snapshot, "KEPT_BYTES_MAX", 1 << 20)
    areas = {f"namespaces/{number}/a": b"" for number in range(3000)}

    with pytest.raises(Unreadable, match="more than 1 MiB of namespaces"):
        read(saved(file_of(KEYS, STORED | areas)), KEYS.shares)


@pytest.mark.parametrize("other", [packed(members_of(OTHER_STATE, KEYS.seal)), WHOLE[:-9]], ids=["valid", "cut"])
def test_a_file_that_changes_after_the_check_gets_no_end_frame(saved, other):
    frames = []
    with archive.open_archive(saved(WHOLE)) as opened:
        checked = snapshot.Snapshot(opened)
        checked.unseal(ShareSeal(KEYS.shares, 2))
        saved(other)

        with pytest.raises(Unreadable, match="has changed"):
            frames.extend(import_stream.encode(checked.header, checked.records()))

    assert import_stream.END not in frames


# -- namespaces --


@pytest.fixture
def tree():
    made = Tree()
    made.add("open/")
    made.team = made.add("team/", has_seal=True)
    made.add("team/app/")
    made.add("team/app/inner/", has_seal=True, manually_sealed=True)
    return made


def names_in(found):
    return sorted(value.decode() for path, value in found.items() if path.endswith("/logical/m/name"))


def test_each_namespace_is_read_with_the_keyring_of_the_nearest_seal(saved, tree):
    header, found = read(saved(file_of(tree.keys, tree.stored)), tree.keys.shares, tree.shares)

    assert names_in(found) == ["open/", "team/", "team/app/", "team/app/inner/"]
    assert [path for path in found if "/core/" in path and "/core/namespaces/" not in path] == []
    assert {name: key.is_sealed for name, key in header.namespace_keys.items()} == {"id-team": False, "id-inner": True}
    key = header.namespace_keys["id-team"]
    assert unwrapped_key(NamespaceSeal(key.shares, key.threshold, key.wrapped_key), tree.team.unseal_key) == key.key
    assert header.left_out == ()


def test_a_skipped_namespace_is_named_and_needs_no_shares(saved, tree):
    header, found = read(saved(file_of(tree.keys, tree.stored)), tree.keys.shares, skipped={"team/"})

    assert names_in(found) == ["open/"]
    assert "core/namespaces/uuid-team" not in found
    assert [each.path for each in header.left_out] == ["team/"]


def test_the_shares_of_another_seal_do_not_open_a_namespace(saved, tree):
    with pytest.raises(Unreadable, match="do not open namespace team/"):
        read(saved(file_of(tree.keys, tree.stored)), tree.keys.shares, {"team/": tree.keys.shares})


def test_a_namespace_that_is_being_deleted_needs_no_shares(saved):
    tree = Tree()
    tree.add("gone/", has_seal=True, tainted=True)

    _, found = read(saved(file_of(tree.keys, tree.stored)), tree.keys.shares)

    assert (names_in(found), "core/namespaces/uuid-gone" in found) == ([], True)


def test_records_of_no_namespace_are_named(saved):
    header, _ = read(saved(file_of(KEYS, STORED | {"namespaces/lost/a": b"?"})), KEYS.shares)

    assert [each.path for each in header.left_out] == ["sys/raw/namespaces/lost/"]
