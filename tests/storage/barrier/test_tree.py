"""The encrypted tree against a dictionary, and what it must not show."""

import hashlib
import itertools
import re
from collections.abc import Iterable
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis.strategies import lists, sampled_from, tuples

from conclave.caching import EAGER_ENTRIES, Budget, Cache
from conclave.storage.barrier import cipher, tree
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.tree import DEPTH_MAX, NAME_BYTES_MAX, Directory, name_in, record_at, value_in
from conclave.storage.errors import Corrupt, LimitExceeded
from tests.support.keyrings import keyring_of

ROOT = bytes(16)
BARRIER = Barrier(keyring_of(1))
PATHS = ["a", "a/b", "a/c", "a/b/c", "b", "b/x/y/z", "ä/ö"]


class DictView:
    """Sealed records in a dictionary."""

    def __init__(self) -> None:
        self.records: dict[bytes, bytes] = {}

    def get(self, key: bytes) -> bytes | None:
        return self.records.get(key)

    def keys(self, prefix: bytes, start: bytes = b"", limit: int | None = None) -> list[bytes]:
        return sorted(key for key in self.records if key.startswith(prefix) and key >= start)[:limit]

    def has_marker(self, key: bytes) -> bool:
        return self.get(key) is not None

    def has_records(self, prefix: bytes) -> bool:
        return any(key.startswith(prefix) for key in self.records)

    def committed(self) -> DictView:
        return self

    def followers(self) -> None:
        return None

    def unsettled_keys(self, _prefix: bytes, /) -> set[bytes]:
        return set()

    def put(self, key: bytes, value: bytes) -> None:
        self.records[key] = value

    def delete(self, key: bytes) -> None:
        self.records.pop(key, None)


def names(paths: Iterable[str], directory: str = "") -> list[str]:
    """What a listing shows of these paths."""
    below = [path.removeprefix(directory) for path in paths if path.startswith(directory)]
    return sorted({path.partition("/")[0] + ("/" if "/" in path else "") for path in below})


@given(steps=lists(tuples(sampled_from(["get", "put", "delete"]), sampled_from(PATHS)), max_size=40))
def test_a_tree_behaves_like_a_dictionary_of_paths(steps: list[tuple[str, str]]) -> None:
    view, model = DictView(), dict[str, bytes]()
    root = Directory(view, BARRIER, ROOT)
    for number, (step, path) in enumerate(steps):
        if step == "put":
            root.put(path, str(number).encode())
            model[path] = str(number).encode()
        elif step == "delete":
            assert root.delete(path) == (model.pop(path, None) is not None)
        else:
            assert root.get(path) == model.get(path)

    for path in PATHS:
        assert root.get(path) == model.get(path)
    for directory in ("", "a/", "a/b/", "b/x/"):
        assert root.list(directory) == names(model, directory)
    assert bool(view.records) == bool(model)


@pytest.mark.parametrize("path", ["", "a/", "/"])
@pytest.mark.parametrize("has_read", [False, True])
def test_no_record_has_an_empty_name_or_one_that_ends_in_a_slash(path: str, *, has_read: bool) -> None:
    root = Directory(DictView(), BARRIER, ROOT)
    if has_read:
        root.get("a")

    for rejected in (root.get, root.delete, lambda each: root.put(each, b""), lambda each: root.derived(each, len)):
        with pytest.raises(ValueError, match="a record's path"):
            rejected(path)


@given(steps=lists(tuples(sampled_from(["put", "delete"]), sampled_from(PATHS)), max_size=40))
def test_what_is_derived_is_of_the_record_that_is_there(steps: list[tuple[str, str]]) -> None:
    root = Directory(DictView(), Barrier(BARRIER.keyring), ROOT)
    for number, (step, path) in enumerate(steps):
        if step == "put":
            root.put(path, str(number % 3).encode())
        else:
            root.delete(path)
        for each in PATHS:
            assert root.derived(each, bytes.hex) == ((record := root.get(each)) and record.hex())


def test_the_same_record_is_opened_once_and_each_view_sees_its_own() -> None:
    made: list[bytes] = []

    def derive(value: bytes) -> bytes:
        made.append(value)
        return value

    barrier = Barrier(BARRIER.keyring)
    one, other = (Directory(DictView(), barrier, ROOT) for _ in range(2))
    one.put("a", b"1")
    other.put("a", b"2")

    assert [one.derived("a", derive), one.derived("a", derive)] == [b"1", b"1"]
    assert made == [b"1"]
    assert other.derived("a", derive) == b"2"
    assert one.derived("a", derive) == b"1"


def test_what_is_remembered_of_large_records_is_bounded_by_their_size() -> None:
    barrier, budget = Barrier(BARRIER.keyring), Budget(1 << 20)
    barrier.caches[len] = Cache(budget)
    root = Directory(DictView(), barrier, ROOT)
    count = budget.limit_bytes // 20_000 + 2

    for number in range(count):
        root.put(str(number), bytes(20_000))
        root.derived(str(number), len)

    assert 0 < len(barrier.caches[len]) < count / 2


def test_a_record_that_changes_again_and_again_takes_no_room_of_others() -> None:
    barrier = Barrier(BARRIER.keyring)
    root = Directory(DictView(), barrier, ROOT)
    sizes = set()

    for _ in range(3):
        root.put("changing", bytes(900_000))
        root.derived("changing", len)
        sizes.add(barrier.caches[len].size_bytes)

    assert len(sizes) == 1


def test_a_record_that_was_changed_is_not_what_was_remembered() -> None:
    view = DictView()
    root = Directory(view, Barrier(BARRIER.keyring), ROOT)
    root.put("a", b"1")
    root.derived("a", bytes.hex)
    key, sealed = next(iter(view.records.items()))
    view.records[key] = sealed[:-1] + bytes([sealed[-1] ^ 1])

    with pytest.raises(Corrupt):
        root.derived("a", bytes.hex)


def test_no_name_and_no_value_stands_in_clear() -> None:
    view = DictView()
    Directory(view, BARRIER, ROOT).put("visible-directory/visible-name", b"visible-value")

    stored = b"".join(key + value for key, value in view.records.items())

    assert b"visible" not in stored


def test_a_record_swapped_with_another_does_not_open() -> None:
    view = DictView()
    root = Directory(view, BARRIER, ROOT)
    root.put("a", b"1")
    root.put("b", b"2")
    first, second = sorted(view.records)
    view.records[first], view.records[second] = view.records[second], view.records[first]

    with pytest.raises(Corrupt):
        root.get("a")


def test_a_large_directory_is_emptied_in_pieces() -> None:
    view = DictView()
    root = Directory(view, BARRIER, ROOT)
    for number in range(50):
        root.put(f"doomed/{number % 5}/{number}", b"x")
    root.put("kept", b"x")

    pieces = 1
    while not root.walk_delete("doomed", limit=7):
        pieces += 1

    assert pieces > 5
    assert root.list() == ["kept"]
    assert len(view.records) == 1


def test_a_path_over_its_bound_is_rejected() -> None:
    view = DictView()
    directory = Directory(view, BARRIER, ROOT)
    directory.put("d/" * DEPTH_MAX + "x", b"")

    with pytest.raises(LimitExceeded):
        directory.put("d/" * DEPTH_MAX + "d/x", b"")
    directory.delete("d/" * DEPTH_MAX + "x")

    assert not view.records


def test_a_read_of_a_very_deep_path_does_not_hash_each_directory(monkeypatch: pytest.MonkeyPatch) -> None:
    calls = itertools.count()
    monkeypatch.setattr(cipher, "_hash", lambda *_: next(calls).to_bytes(16))

    assert Directory(DictView(), BARRIER, ROOT).get("d/" * 100_000 + "x") is None
    assert next(calls) == cipher.DESCENT_MAX + 1


def test_storage_keys_are_short_however_long_names_are() -> None:
    view = DictView()

    Directory(view, BARRIER, ROOT).put("é" * (NAME_BYTES_MAX // 4) + "/" + "x" * NAME_BYTES_MAX, b"")

    assert {len(key) for key in view.records} == {32}, "LMDB takes 511 bytes"


def test_a_name_over_its_bound_is_rejected() -> None:
    with pytest.raises(LimitExceeded):
        Directory(DictView(), BARRIER, ROOT).put("x" * (NAME_BYTES_MAX + 1), b"")


def test_names_are_counted_up_to_a_limit() -> None:
    root = Directory(DictView(), BARRIER, ROOT)
    for path in ("d/a", "d/b", "d/c/x", "e"):
        root.put(path, b"")

    assert [root.count(path, limit=10) for path in ("", "d", "d/", "d/c", "none")] == [2, 3, 3, 1, 0]
    assert root.count("d", limit=2) == 2


def test_the_records_of_a_bucket_are_adjacent_and_others_stay_where_they_were():
    view = DictView()
    plain, bucketed = Directory(view, BARRIER, ROOT), Directory(view, BARRIER, ROOT, re.compile(r"\d+-(.)"))
    names = [f"{number}-{bucket}" for number in range(20) for bucket in "xy"]
    plain.put("old", b"old")

    for name in names:
        bucketed.put(f"a/{name}", name.encode())

    in_key_order, _ = bucketed.list_piece("a", limit=100)
    assert "".join(name[-1] for name in in_key_order) in ("x" * 20 + "y" * 20, "y" * 20 + "x" * 20)
    assert bucketed.get("old") == b"old"
    assert bucketed.derived("a/7-x", bytes) == bucketed.directory("a").get("7-x") == b"7-x"
    assert all(bucketed.delete(f"a/{name}") for name in names)
    assert bucketed.list() == ["old"]


@pytest.fixture
def view():
    return DictView()


@pytest.fixture
def barrier():
    return Barrier(keyring_of(1))


@pytest.fixture
def root(view, barrier):
    return Directory(view, barrier, ROOT)


def fill(directory, paths):
    for path in paths:
        directory.put(path, path.encode())


def test_a_record_and_its_markers_have_this_layout(root, view, barrier):
    root.put("a/B/é", b"value")

    assert {key: barrier.decrypt_record(key, record) for key, record in view.records.items()} == {
        barrier.child_key(ROOT, b"a/"): b"\0\2a/",
        barrier.child_key(barrier.descend(ROOT, "a/"), b"B/"): b"\0\2B/",
        barrier.child_key(barrier.descend(ROOT, "a/B/"), b"\xc3\xa9"): b"\0\2\xc3\xa9value",
    }
    assert (name_in(b"\0\2\xc3\xa9value"), value_in(b"\0\2\xc3\xa9value")) == ("é", b"value")


def test_a_record_in_a_bucket_has_its_golden_storage_key(view, barrier):
    bucketed = Directory(view, barrier, ROOT, re.compile(r"\d+-(.)"))

    assert bucketed.key_of("a/7-x").hex() == "a407fd58b03f108cd72eff5d776be5261088c50ade15bb1ffd82680aa7a3bc6a"
    assert bucketed.key_of("a7-x") == barrier.child_key(ROOT, b"a7-x")


@pytest.mark.parametrize("plaintext", [b"\0\1bvalue", b"\0\2abvalue", b"\0\0avalue", b""])
def test_a_record_with_another_name_inside_is_corrupt(root, view, barrier, plaintext):
    view.put(root.key_of("a"), barrier.encrypt_record(root.key_of("a"), plaintext))

    for read in (root.get, lambda path: root.derived(path, bytes)):
        with pytest.raises(Corrupt, match="does not match"):
            read("a")


def test_similar_paths_are_different_records(root):
    paths = ["a", "A", "a ", "/a", "//a", "a/a", "A/a", "a//a", "./a", "a/../a", "\xe9", "e\u0301"]

    fill(root, paths)

    assert [root.get(path).decode() for path in paths] == [root.derived(path, bytes.decode) for path in paths] == paths
    assert [root.list(each) for each in ("", "/", "a/")] == [names(paths, each) for each in ("", "/", "a/")]


@pytest.mark.parametrize("path", ["a/b/c", "/a/b", "a//b"])
def test_directories_exist_as_long_as_they_have_a_record(root, view, path):
    starts = [path[:end] for end in range(1, len(path) + 1)]

    root.put(path, b"")

    assert [root.exists(each) for each in starts] == [each.endswith("/") or each == path for each in starts]
    assert root.list() == names([path])
    assert [root.delete(path), root.delete(path)] == [True, False]
    assert not view.records


def test_a_marker_is_written_once_and_outlasts_all_but_the_last_child(root, view):
    root.put("a/b/c", b"")
    before = dict(view.records)

    root.put("a/d/e", b"")
    root.delete("a/d/e")

    assert view.records == before


def test_deleting_a_missing_record_writes_nothing(root, view):
    view.delete = Mock()

    root.delete("a/b")

    view.delete.assert_not_called()


def test_a_directory_in_another_view_leaves_the_first_alone(root):
    other = root.in_view(DictView())

    other.put("a", b"1")

    assert (root.get("a"), other.get("a")) == (None, b"1")


def test_derived_values_are_kept_apart_by_directory_and_by_function(root):
    fill(root, ["a/x", "b/x"])

    found = [root.directory(name).derived("x", derive) for name in "cab" for derive in (bytes, len)]

    assert found == [None, None, b"a/x", 3, b"b/x", 3]


@pytest.mark.parametrize(("size", "counts"), [(1024, [1, 2, 2]), (1025, [1, 1, 1])])
def test_among_many_records_a_small_one_is_cached_at_its_second_use(root, view, size, counts):
    derive = Mock(wraps=len)
    for name in map(str, range(EAGER_ENTRIES)):
        root.put(name, b"")
        root.derived(name, derive)
    root.put("a", b"")
    root.put("a", value := bytes(size - len(view.get(root.key_of("a")))))
    derive.reset_mock()

    found = [(root.derived("a", derive), derive.call_count) for _ in counts]

    assert found == [(len(value), count) for count in counts]


def test_the_derived_value_of_a_deleted_record_leaves_the_memory(root, barrier):
    root.put("a", b"secret")
    root.derived("a", bytes)

    root.delete("a")

    assert (root.derived("a", bytes), barrier.caches[bytes]) == (None, {})


@pytest.mark.parametrize(("length", "hashes"), [(256, 1), (257, 2)])
def test_a_missing_record_is_located_once_unless_its_path_is_long(view, barrier, length, hashes):
    barrier.child_key = Mock(wraps=barrier.child_key)

    for _ in range(2):
        Directory(view, barrier, ROOT).derived("x" * length, bytes)

    assert barrier.child_key.call_count == hashes


@pytest.mark.parametrize("exists", [False, True])
def test_a_cached_path_costs_the_budget_its_length(view, exists):
    def cost(path):
        barrier = Barrier(keyring_of(1))
        root = Directory(view, barrier, ROOT)
        if exists:
            root.put(path, b"")
        root.derived(path, len)
        return sum(cache.size_bytes for cache in barrier.caches.values())

    assert cost("d" * 101 + "/x") - cost("d/x") == 100


def test_a_write_after_a_read_hashes_no_name_again(root, barrier):
    fill(root, ["a/b", "a/c"])
    barrier.child_key = Mock(wraps=barrier.child_key)

    root.put("a/b", root.get("a/b"))

    assert barrier.child_key.call_count == 1


def test_a_revision_is_a_hash_of_the_ciphertext_and_so_confirms_no_guess(root, view):
    root.put("a", b"value")

    assert root.revision("a") == hashlib.sha256(view.get(root.key_of("a"))).hexdigest()[:32]
    assert root.revision("b") == ""


def test_a_record_is_found_by_its_storage_key(root):
    root.put("a/é", b"value")
    there, missing = root.key_of("a/é"), root.key_of("a/b")

    assert (root.name_under(there), root.record_under(there)) == ("é", ("é", b"value"))
    assert (root.name_under(missing), root.record_under(missing)) == (None, None)


def test_a_listed_key_without_a_record_is_corrupt(view):
    with pytest.raises(Corrupt):
        record_at(view, bytes(32))


def test_a_page_begins_after_a_name(root):
    fill(root, "dcba")

    assert root.list("", "a", 2) == ["b", "c"]


def test_listings_decrypt_each_record_once(root, barrier):
    fill(root, "abc")
    barrier.decrypt_record = Mock(wraps=barrier.decrypt_record)

    assert root.list() == root.list()
    assert barrier.decrypt_record.call_count == 3


def test_pieces_have_each_name_once(root):
    fill(root.directory("d"), "abc")

    first, cursor = root.list_piece("d", limit=2)
    rest, end = root.list_piece("d", cursor, limit=2)

    assert (sorted(first + rest), end) == (["a", "b", "c"], b"")


@pytest.mark.parametrize(("limit", "left"), [(0, 3), (1, 2), (2, 1), (3, 0), (4, 0)])
def test_a_step_deletes_as_many_records_as_its_limit(root, view, limit, left):
    fill(root, "abc")

    assert (root.walk_delete(limit=limit), len(view.records)) == (left == 0, left)


def test_markers_count_among_the_deleted_records(root, view, monkeypatch):
    monkeypatch.setattr(tree, "PIECE_RECORDS", 1)
    fill(root, [f"{name}/x" for name in "abcde"])

    assert (root.walk_delete(limit=6), len(view.records)) == (False, 4)


@pytest.mark.parametrize("operation", ["get", "put", "delete", "list"])
def test_each_operation_is_counted_and_the_first_of_64_is_timed(root, barrier, monkeypatch, operation):
    monkeypatch.setattr(tree, "perf_counter", itertools.count(10, 2).__next__)
    arguments, timing = ("a", b"") if operation == "put" else ("a",), getattr(barrier.timings, operation)

    for _ in range(65):
        getattr(root, operation)(*arguments)

    assert (timing.count, list(timing.latest_seconds)) == (65, [2, 2])


@pytest.mark.parametrize(
    "path", ["é" * 2048 + "x", "x" * 4096 + "/a", "d/" * 129 + "a"], ids=["name", "marker", "depth"]
)
def test_the_limits_are_4096_bytes_and_128_directories(root, path):
    with pytest.raises(LimitExceeded):
        root.put(path, b"")


def test_a_record_in_a_bucket_exists(view, barrier):
    bucketed = Directory(view, barrier, ROOT, re.compile(r"\d+-(.)"))

    bucketed.put("7-x", b"")

    assert bucketed.exists("7-x")


def test_a_record_at_the_top_asks_for_no_marker(root, view):
    view.has_marker = Mock()  # After a False, a view counts on the marker being put.

    root.put("a", b"")

    view.has_marker.assert_not_called()


def test_emptying_a_directory_deletes_each_record_once_and_scans_only_that_directory(root, view):
    fill(root, "abc")
    view.delete, view.keys = Mock(wraps=view.delete), Mock(wraps=view.keys)

    root.walk_delete(limit=9)

    assert (view.delete.call_count, {call.args[0] for call in view.keys.call_args_list}) == (3, {ROOT})


def test_the_deepest_path_is_accepted(root, monkeypatch):
    monkeypatch.setattr(tree, "DEPTH_MAX", 2)

    root.put("a/b/c", b"value")

    assert root.get("a/b/c") == b"value"


def test_a_view_with_a_feed_lists_a_large_directory_from_its_sorted_names(root, view, barrier, monkeypatch):
    monkeypatch.setattr(tree, "LARGE_NAMES", 3)
    view.followers = dict
    fill(root, "cab")

    assert (root.list("", "a", 1), barrier.sorted_names.name_count) == (["b"], 3)
