"""`operator raft snapshot fetch`, and the commands that take its file."""

import json

import pytest

from conclave.storage.archive.directory import DirectoryStore
from tests.storage.archive.histories import SECOND, START, History, replayed

SNAPSHOT = ("operator", "raft", "snapshot")


@pytest.fixture
def history(tmp_path):
    return History(DirectoryStore(tmp_path / "my archive")).grow(3)


@pytest.fixture
def file(tmp_path):
    (tmp_path / "out").mkdir()
    return tmp_path / "out/s.snap"


@pytest.fixture
def fetch(shell, history, file):
    return lambda *flags: shell(*SNAPSHOT, "fetch", *flags, history.store.url(), str(file))


def assert_fails(run, file, message):
    assert run.code != 0
    assert message in run.err
    assert (run.out, run.err.count("\n"), list(file.parent.iterdir())) == ("", 1, [])


def test_a_time_is_fetched_without_a_server(shell, fetch, history, file):
    run = fetch("-time=2027-01-15T09:00:03.999999999+01:00")

    assert "2027-01-15T08:00:03.999999999Z" in run.out
    assert replayed(file.read_bytes(), file.parent) == history.states[START + 3 * SECOND]
    assert not shell.server.seen


@pytest.mark.parametrize("words", [["verify"], ["inspect"], ["inspect", "-details"]])
def test_the_offline_commands_describe_the_replayed_state(shell, fetch, history, file, words):
    fetch()

    shown = json.loads(shell(*SNAPSHOT, *words, "-format=json", str(file)).out)

    assert (shown["Index"], shown["Time"]) == (history.index, "2027-01-15T08:00:06Z")
    assert shown.get("TotalCountKV", shown["Records"]) == len(history.state)
    assert shell(*SNAPSHOT, *words, str(file)).code == 0


@pytest.mark.parametrize("word", ["verify", "inspect"])
def test_a_short_file_is_rejected(shell, fetch, file, word):
    fetch()
    file.write_bytes(file.read_bytes()[:-1])

    assert "cut short at segment 4" in shell(*SNAPSHOT, word, str(file)).err


@pytest.mark.parametrize(
    ("time", "message"),
    [
        ("2027-01-15T07:59:59Z", "before the archive's oldest time, 2027-01-15T08:00:00Z"),
        ("2027-01-15T08:00:07Z", "after the archive's newest time, 2027-01-15T08:00:06Z"),
        ("2027-01-15T08:00:03", "with a zone"),
        ("", "with a zone"),
    ],
)
def test_a_wrong_time_gives_no_file(fetch, file, time, message):
    assert_fails(fetch(f"-time={time}"), file, message)


@pytest.mark.parametrize(
    ("place", "fault", "message"),
    [
        (0, "missing", "base snapshots are missing"),
        (0, "damaged", ".snap is damaged"),
        (0, "foreign", "was replaced"),
        (2, "missing", "segment 2 is missing"),
        (2, "damaged", "segment 2 is damaged"),
        (2, "reordered", "segment 2 is misplaced"),
        *((place, "foreign", "another archive") for place in (1, 2, 4)),
    ],
)
def test_a_bad_object_gives_one_sentence_and_no_file(fetch, file, tmp_path, place, fault, message):
    paths = sorted(path for path in (tmp_path / "my archive").rglob("*") if path.is_file())
    foreign = list(History(seed=1).grow(3).store.objects.values())[place]
    contents = {"damaged": paths[place].read_bytes()[:-1], "reordered": paths[3].read_bytes(), "foreign": foreign}
    paths[place].unlink()
    if fault in contents:
        paths[place].write_bytes(contents[fault])

    assert_fails(fetch(), file, message)


def test_one_of_several_archives_must_be_chosen(fetch, history, file):
    other = History(history.store, seed=1, prefix="vault-daily")

    assert_fails(fetch(), file, "-file-prefix: vault, vault-daily")
    assert fetch("-file-prefix=vault-daily").code == 0
    assert replayed(file.read_bytes(), file.parent) == other.state


def test_a_directory_can_be_given_as_a_path(shell, history, file, tmp_path):
    assert shell(*SNAPSHOT, "fetch", str(tmp_path / "my archive"), str(file)).code == 0
    assert replayed(file.read_bytes(), file.parent) == history.state


@pytest.mark.parametrize("url", ["gs://a", "file://a/b", "s3://", "file:///a%00"])
def test_a_wrong_url_is_explained(shell, file, url):
    assert_fails(shell(*SNAPSHOT, "fetch", url, str(file)), file, "file:///DIRECTORY or s3://BUCKET/PREFIX")


def test_without_a_file_the_times_are_listed(shell, history, fetch):
    words = (*SNAPSHOT, "fetch", history.store.url())

    (found,) = json.loads(shell(*words, "-format=json").out)

    assert found == {"From": "2027-01-15T08:00:00Z", "Until": "2027-01-15T08:00:06Z"}
    assert shell(*words).out.split()[-2:] == list(found.values())
    assert [fetch(f"-time={each}").code for each in found.values()] == [0, 0]
    assert not shell.server.seen


def test_a_listing_fails_with_a_time_or_without_an_archive(shell, history, file):
    assert shell(*SNAPSHOT, "fetch", "-time=1h ago", history.store.url()).code == 1
    assert shell(*SNAPSHOT, "fetch", file.parent.as_uri()).code == 2
