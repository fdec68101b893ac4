"""Every edit of a chained log is found at its line, and every untouched log is accepted."""

import asyncio
import codecs
import gzip
import io
import json
import random
from compression import zstd

import pytest
from msgspec import structs

from conclave.audit_logs.files import LogFile
from conclave.core.audit.chain.links import link_of
from conclave.formats.text import TextError
from conclave.storage.barrier.keyring import Keyring
from tests.core.audit.chain.logs import Proof, enable, proof_of, restart, work
from tests.support.fakes import started_vault
from tests.support.forgeries import derived

pytestmark = pytest.mark.threads

EDITS = 60


@pytest.fixture(scope="module", params=["", "vault: "])
def log(request, tmp_path_factory):
    """The lines of a test record and three runs, all confirmed; and their proof."""

    async def written(file):
        async with started_vault() as fake:
            await enable(fake, file, prefix=request.param)
            await work(fake, 4)
            await fake.delete("sys/nothing/here", token="")
            for _ in range(2):
                await restart(fake)
                await work(fake, 4)
            return file.read_bytes().splitlines(keepends=True), await proof_of(fake)

    return asyncio.run(written(tmp_path_factory.mktemp("audit") / "audit.log"))


def starts(lines):
    return [at for at, line in enumerate(lines) if link_of(line[:-1]).number == 1]


def change_a_byte(lines, at, rng):
    line, offset = lines[at], rng.randrange(len(lines[at]) - 1)
    other = bytes([rng.choice([each for each in range(32, 127) if each != line[offset]])])
    lines[at] = line[:offset] + rng.choice([other, b"", other + line[offset : offset + 1]]) + line[offset + 1 :]
    return {"changed", "cut off"}  # the latter for a run's last line that now looks torn


def remove_the_field(lines, at, _rng):
    lines[at] = lines[at].rpartition(b',"chain"')[0] + b"}\n"
    return {"changed"}


def remove(lines, at, rng):
    del lines[at : at + rng.choice([1, 1, 2, 9, 30])]
    return {"removed", "cut off"}


def cut(lines, at, rng):
    lines[at:] = [lines[at][: rng.randrange(len(lines[at]) - 1)]]
    return {"cut off", "removed"}


def insert(lines, at, rng):
    model = rng.choice(lines)
    forged = model.replace(b'"type":"re', b'"type":"xx')
    lines.insert(at, rng.choice([forged, model.rpartition(b',"chain"')[0] + b"}\n", b"\n", b"text\n"]))
    return {"inserted"}


def duplicate(lines, at, rng):
    lines.insert(at, rng.choice([line for line in lines if line != lines[at]]))
    return {"duplicated"}


def move(lines, at, rng):
    other = rng.randrange(at + 1, len(lines) + 1)
    if other == len(lines) or rng.random() < 0.5:
        lines.insert(other, lines.pop(at))
    else:
        lines[at], lines[other] = lines[other], lines[at]
    return {"reordered"}


@pytest.mark.parametrize("edit", [change_a_byte, remove_the_field, remove, cut, insert, duplicate, move])
def test_a_random_edit_is_found_at_its_line(log, edit):
    written, proof = log
    for seed in range(EDITS):
        rng, lines = random.Random(seed), list(written)
        at = rng.randrange(len(lines) - (edit is move))
        kinds = edit(lines, at, rng)

        found = proof.first(b"".join(lines))

        assert found in {(kind, "0", at + 1) for kind in kinds}, f"seed {seed}"


@pytest.mark.parametrize("forge", [derived.with_changed_record, derived.with_invented_run, derived.with_invented_node])
def test_a_record_that_is_linked_with_another_key_is_found(log, forge):
    written, proof = log

    forged = forge(Keyring.generate(0), b"".join(written), max(each.time_ns for each in proof.checkpoints))

    assert proof.verify(b"".join(written)).valid
    assert not proof.verify(forged).valid


def test_rotated_files_are_accepted_in_any_order_and_a_missing_one_is_found(log):
    lines, proof = log
    for seed in range(EDITS):
        rng = random.Random(seed)
        cuts = [0, *sorted(rng.sample(range(1, len(lines)), 3)), len(lines)]
        files = [
            rng.choice([bytes, gzip.compress, zstd.compress])(b"".join(lines[cuts[at] : cuts[at + 1]]))
            for at in range(4)
        ]
        oldest, second, third, newest = files
        rng.shuffle(files)

        assert proof.verify(*files, b"").records == len(lines)
        assert proof.first(*files) is None
        assert proof.first(*files[1:]) is not None
        assert proof.first(third, newest, may_lack_start=True) is None
        assert proof.first(second, oldest, may_lack_end=True) is None
        assert proof.first(oldest, third, newest, may_lack_start=True, may_lack_end=True) is not None


def test_a_changed_record_is_named_by_its_request(log):
    lines, proof = log
    record = json.loads(lines[4].removeprefix(b"vault: "))

    (finding,) = proof.verify(b"".join([*lines[:4], lines[4].replace(b"mounts", b"health"), *lines[5:]])).findings

    assert (finding.kind, finding.line, finding.request_id) == ("changed", 5, record["request"]["id"])


def test_a_record_that_was_moved_to_another_file_is_found(log):
    lines, proof = log

    assert proof.first(b"".join(lines[:4] + lines[5:8]), b"".join([lines[4], *lines[8:]])) == ("reordered", "0", 5)


def test_a_torn_line_is_accepted_only_where_a_crash_leaves_it(log):
    lines, proof = log
    torn, at = lines[3][:200], starts(lines)[2]

    assert proof.first(b"".join([*lines, torn])) is None
    assert proof.first(b"".join([*lines[:at], torn + b"\n", *lines[at:]])) is None
    assert proof.first(b"".join([*lines[:4], torn, *lines[4:]])) is None  # of another node in a shared file
    assert "incomplete line" in proof.verify(b"".join([*lines, torn])).notes[0]
    assert proof.first(b"".join([*lines[:4], torn + b"\n", *lines[4:]])) == ("inserted", "0", 5)
    assert proof.first(b"".join([*lines[:4], lines[3].rpartition(b',"chain"')[0] + b"}", *lines[4:]])) is not None


def test_the_next_run_shows_a_removed_one_without_checkpoints(log):
    lines, proof = log
    _, _, second, third = starts(lines)
    forgetful = type(proof)(proof.keys, [])

    assert forgetful.verify(b"".join(lines)).unconfirmed == len(lines) - third
    assert forgetful.first(b"".join(lines[:second] + lines[third:])) == ("removed", "0", second + 1)


def test_records_from_before_the_chain_are_accepted_only_on_request(log):
    lines, proof = log
    content = b"".join([lines[3].rpartition(b',"chain"')[0] + b"}\n"] * 2 + lines)

    assert "-allow-missing-start" in proof.verify(content).findings[0].detail
    assert proof.first(content, may_lack_start=True) is None


def test_the_log_of_another_cluster_is_called_foreign(log):
    lines, proof = log

    assert type(proof)({"": bytes(32)}, []).first(b"".join(lines)) == ("foreign", "0", 1)


@pytest.mark.parametrize(
    ("save", "cause"),
    [
        (lambda content: content.replace(b"\n", b"\r\n"), "CRLF line endings"),
        (lambda content: content.replace(b"\n", b"\r"), "CR line endings"),
        (lambda content: codecs.BOM_UTF8 + content, "a byte-order mark"),
        (lambda content: content.decode().encode("utf-16"), "UTF-16"),
        (lambda content: content.decode().encode("utf-16-be"), "UTF-16"),
        (lambda content: content.decode().encode("utf-32"), "UTF-32"),
        (lambda content: content.replace(b"mounts", b"m\xf6unts", 1), "not UTF-8"),
    ],
)
def test_a_log_that_was_saved_again_gets_that_cause(log, save, cause):
    lines, proof = log

    (finding,) = proof.verify(save(b"".join(lines))).findings

    assert cause in finding.detail


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (gzip.compress(b"x" * 99, mtime=0)[:-9], "incomplete"),
        (zstd.compress(b"x" * 99)[:-2], "incomplete"),
        (b"BZh91", "bzip2"),
    ],
)
def test_an_unreadable_file_gets_its_cause(log, content, cause):
    with pytest.raises(TextError, match=cause):
        log[1].verify(content)


@pytest.mark.parametrize("size", [1, 2, 3, 4, 4096])
def test_a_hole_at_the_start_is_no_encoding(size):
    file = LogFile("0", io.BytesIO(bytes(size) + b'{"time":1}\n{"a":1}\n'))

    assert (list(file.lines())[-1], file.conversions) == (b'{"a":1}\n', {})


def test_reading_stops_after_too_many_findings(log):
    lines, proof = log

    verdict = proof.verify(b"".join(lines[:3] + lines[2:3] * 3000 + lines[3:]))

    assert {each.kind for each in verdict.findings} == {"duplicated"}
    assert "not read" in verdict.notes[0]


def test_a_log_with_checkpoints_but_without_files_is_a_finding_unless_allowed(tmp_path):
    old, new = tmp_path / "old.log", tmp_path / "new.log"

    async def written():
        async with started_vault() as fake:
            for file in (old, new):
                await fake.delete("sys/audit/file")
                await enable(fake, file)
                await work(fake)
            return await proof_of(fake)

    proof = asyncio.run(written())
    verdict, absent = proof.verify(new.read_bytes()), link_of(old.read_bytes().splitlines()[-1]).log

    assert (verdict.valid, "-allow-missing-logs" in verdict.findings[0].detail) == (False, True)
    assert proof.verify(new.read_bytes(), may_lack_logs=True).valid
    assert proof.verify(new.read_bytes(), may_lack_start=True).valid
    assert proof.verify(old.read_bytes(), new.read_bytes()).valid
    assert [note.partition(":")[0] for note in verdict.notes] == [f"log {absent} of device file/ was NOT verified"]
    assert proof.verify(old.read_bytes(), new.read_bytes()).notes == []


@pytest.mark.parametrize("step", [1, -1], ids=["oldest first", "newest first"])
def test_the_count_of_an_absent_log_is_that_of_all_its_runs_in_any_order(log, step):
    lines, proof = log
    latest = max(proof.checkpoints, key=lambda each: each.run)
    overlapping = structs.replace(latest, log="other", node_id="other", run=latest.run + "0", records=5)
    earlier = structs.replace(overlapping, run="0" * len(latest.run), time_ns=0, records=7)
    checkpoints = [*proof.checkpoints, *[earlier, overlapping][::step]]

    verdict = Proof(proof.keys, checkpoints).verify(b"".join(lines), may_lack_logs=True)

    [finding] = verdict.findings
    assert finding.detail.startswith("all 12 records of node other")
