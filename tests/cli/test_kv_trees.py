"""`kv copy`, `move`, `diff` and the recursive deletions, on a node in memory and on the real Vault and OpenBao."""

import itertools
import json
import os
from functools import partial

import pytest
from hypothesis import given
from hypothesis import strategies as st

from conclave.client.errors import ServerError
from conclave.client.settings import Settings
from conclave.copying.kv import copying, moving
from conclave.copying.kv.model import Folder
from conclave.copying.kv.trees import walk
from conclave.copying.outcome import Report
from conclave.copying.remote import Remote
from conclave.engines.kv import moves
from conclave.formats.documents.json_text import Literal, compact_json
from conclave.sdk.errors import InvalidRequest
from conclave.storage.barrier.tree import Directory
from tests.e2e.importing.moves import PRODUCTS, Server
from tests.support.kv_trees import Kill, Meanwhile, Trees, served_in_memory

pytestmark = pytest.mark.threads

A, B, C = ({"k": f"hunter-{each}"} for each in "abc")
NAMES = ["", "/a", "/a-b", "/a/b", "/a/c/d", "/50%25off", "/q?x=1#y", "/space ", "/é", "/data/metadata"]
PAIRS = [("two", "other"), ("two", "two"), ("one", "two"), ("two", "one"), ("one", "one")]
REAL = [pytest.mark.suite("import"), pytest.mark.servers]
ALL = "create read update delete list"


@pytest.fixture(scope="module", params=["conclave", *(pytest.param(each, marks=REAL) for each in PRODUCTS)])
def kv(request, tmp_path_factory):
    if request.param == "conclave":
        with served_in_memory() as found:
            yield Trees(found, request.param)
    else:
        server = Server(tmp_path_factory.mktemp("trees"), request.param)
        try:
            server.start()
            yield Trees(Settings(address=server.address, token=server.token), request.param)
        finally:
            server.stop()
            server.http.close()


def rich(kv, path, *, has_deleted=True):
    """Write pruned, deleted and destroyed versions, and all settings."""
    kv.write("metadata", path, max_versions=4)
    kv.put(path, *({"n": number} for number in range(1, 6)))
    if has_deleted:
        kv.write("delete", path, versions=[3])
    kv.write("destroy", path, versions=[4])
    kv.write("metadata", path, cas_required=True, delete_version_after="100h", custom_metadata={"a": "b"}, owner="ops")


def movable(kv, path):
    """Write the richest history that the server can move."""
    rich(kv, path, has_deleted=kv.product == "conclave")


def plain(kv, path):
    kv.put(path, A, B)


def deleted(kv, path):
    kv.put(path, A)
    kv.write("delete", path, versions=[1])


def older_deleted(kv, path):
    deleted(kv, path)
    kv.put(path, B)


def only_metadata(kv, path):
    kv.write("metadata", path, custom_metadata={"a": "b"})


def no_writes(method, _path):
    assert method == "GET"


# -- copy and move --


@pytest.mark.parametrize("mounts", PAIRS, ids=str)
def test_a_tree_with_odd_names_is_copied_and_moved(kv, mounts):
    old, copy, new = kv.new(*mounts, mounts[1])
    for name in [*NAMES, "-sibling"]:
        kv.put(old + name, {"name": name})

    assert kv.run("copy", "-recursive", old, copy)[:2] == (0, "10 secrets copied (10 created).\n")
    assert kv.run("move", "-recursive", "-force", old, new).code == 0

    for name in NAMES:
        assert (kv.history(old + name), kv.get(copy + name), kv.get(new + name)) == (None, *[{"name": name}] * 2)
    assert kv.get(f"{old}-sibling")


@given(data=st.data())
def test_any_value_arrives_unchanged(kv, data):
    long_numbers = st.integers(-(10**30), 10**30) | st.sampled_from(["1.50", "1e400", "0.1" + "0" * 25 + "1"]).map(
        Literal
    )
    leaves = st.none() | st.booleans() | st.text() | (long_numbers if kv.product == "conclave" else st.integers(0, 9))
    values = st.recursive(leaves, lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner), max_leaves=4)
    secret = data.draw(st.dictionaries(st.text(), values, min_size=1, max_size=4))
    first, second, third = kv.new(*(data.draw(st.sampled_from(["one", "two"])) for _ in range(3)))
    kv.put(first, secret)

    runs = [kv.run("copy", first, second), kv.run("move", second, third), kv.run("diff", first, third)]

    assert [each.code for each in runs] == [0, 0, 0], runs
    assert compact_json(kv.get(third)) == compact_json(secret)


def test_a_move_that_would_round_a_number_keeps_its_source(kv):
    old, new = kv.new("one", "two")
    kv.put(old, {"n": 10**23 + 1})

    code = kv.run("move", old, new).code

    assert (code, kv.get(old if code else new)) == (0 if kv.product == "conclave" else 2, {"n": 10**23 + 1})


def test_a_copy_has_the_history_and_does_not_write_to_its_source(kv):
    old, new = kv.new("two", "other")
    rich(kv, old)
    metadata, versions = kv.history(old)

    run = kv.run("copy", old, new, token=kv.token({"two/*": "read", "other/*": ALL}))

    assert (run.code, kv.history(new)) == (0, (metadata, versions | {3: (None, False)}))
    assert "destroyed: 3" in run.err
    assert "1 unchanged" in kv.run("copy", old, new, before=no_writes).out


def test_a_move_after_a_copy_does_not_lose_the_deleted_version(kv):
    old, new = kv.new("two", "other")
    older_deleted(kv, old)
    kv.run("copy", old, new)

    is_moved = kv.run("move", "-force", old, new).code == 0

    assert is_moved == (kv.product == "conclave")
    assert (A, True) in kv.history(new if is_moved else old)[1].values()
    assert kv.get(new) == B


def test_the_settings_of_the_target_s_mount_lose_no_version(kv):
    kv.mount("strict")
    kv.client.write("strict/config", {"max_versions": 1, "cas_required": True, "metadata_cas_required": True})
    old, new = kv.new("two", "strict")
    kv.put(old, A, B, C, A)
    before = kv.history(old)

    run = kv.run("move", old, new)

    assert (run.code, kv.history(new)) == (0, before)
    assert "prunes all but 1" in run.err


def test_a_move_discards_history_only_on_request(kv):
    old, new = kv.new("two", "one")
    older_deleted(kv, old)

    run = kv.run("move", "-force", old, new)

    assert (run.code, kv.values(old, new), "-current-only" in run.err) == (2, [A, B], True)
    assert (kv.run("move", "-current-only", old, new).code, kv.values(old, new)) == (0, [B])


@pytest.mark.parametrize("verb", ["copy", "move"])
@pytest.mark.parametrize("mount", ["one", "two"])
def test_a_deleted_secret_does_not_overwrite_a_live_one(kv, verb, mount):
    old, new = kv.new("two", mount)
    deleted(kv, old)
    kv.put(new, B)

    assert (kv.run(verb, "-force", old, new).code, kv.values(old), kv.get(new)) == (2, [A], B)


def test_a_secret_keeps_its_name_in_a_folder_and_a_slash_means_only_the_folder(kv):
    old, new = kv.new("two", "two")
    kv.put(old, A)
    kv.put(f"{old}/db", B)

    kv.run("copy", "-mount=two", f"{old[4:]}/db", f"{new[4:]}/single/")
    kv.run("move", "-recursive", "-force", f"{old}/", new)

    assert [kv.get(each) for each in (old, new, f"{new}/db", f"{new}/single/db")] == [A, None, B, B]


def test_a_folder_moves_up_but_not_onto_its_own_secrets(kv):
    (top,) = kv.new("two")
    kv.put(f"{top}/a/x", A)
    kv.put(f"{top}/a/a/x", B)

    run = kv.run("move", "-recursive", "-force", f"{top}/a", top)

    assert (run.code, kv.get(f"{top}/x"), kv.get(f"{top}/a/a/x")) == (2, A, B)


@pytest.mark.parametrize(
    ("line", "code", "message"),
    [
        ("move P/a P//./a", 1, "the same"),
        ("move P/a P/", 1, "the same"),
        ("move -recursive -force P P/b", 1, "inside the source"),
        ("copy -recursive two P", 1, "inside the source"),
        ("copy P other/x", 1, "use -recursive"),
        ("copy P/a sys/x", 1, "not a key/value engine"),
        ("copy -format=raw P/a P/b", 1, "-format"),
        ("copy -wrap-ttl=1m P/a P/b", 1, "many requests"),
        ("copy -wait-for-approval P/a P/b", 1, "cannot wait"),
        ("move P/b P/a", 2, "No value found"),
        ("delete -recursive -force P/b", 2, "No value found"),
        ("delete -recursive -force -mount=P /", 1, "without a folder"),
        ("delete -recursive -force -mount=two ..", 1, '".."'),
        ("delete -recursive -versions=1 P", 1, "-versions"),
        ("diff P", 2, "Not enough"),
        ("diff P/a P/b", 2, "No value found"),
    ],
)
def test_a_wrong_command_says_why_and_changes_nothing(kv, line, code, message):
    (top,) = kv.new("two")
    kv.put(f"{top}/a", A)

    run = kv.run(*line.replace("P", top).split())

    assert (run.code, run.out, kv.get(f"{top}/a"), kv.get(f"{top}/b")) == (code, "", A, None)
    assert message in run.err


# -- questions --


@pytest.mark.parametrize(
    "line", ["copy OLD NEW", "move OLD NEW", "move OLD NEW-2", "delete OLD", "metadata_delete OLD"]
)
def test_a_tree_is_overwritten_or_deleted_only_after_a_yes(kv, line):
    old, new = kv.new("two", "other")
    kv.put(f"{old}/a", A, B)
    kv.put(f"{old}/b", C)
    kv.put(f"{new}/a", A)  # an outdated copy
    verb, *paths = line.replace("OLD", old).replace("NEW", new).split()
    run = partial(kv.run, *verb.split("_"), "-recursive")

    refused = [run(*paths, answer=answer, before=no_writes) for answer in (None, "", "\n", "no\n")]
    refused.append(run("-non-interactive", *paths, answer="y\n", before=no_writes))
    dry = run("-dry-run", *paths, before=no_writes)

    assert all(each.code == 1 and "Nothing is changed" in each.err for each in refused)
    assert (dry.code, f"{old}/a" in dry.out, "hunter" in dry.out + dry.err) == (0, True, False)
    assert run(*paths, answer="y\n").code == 0
    assert kv.get(f"{paths[-1]}/a") == (B if len(paths) == 2 else None)


def test_a_copy_overwrites_with_one_new_version(kv):
    old, new = kv.new("two", "other")
    kv.put(old, A, B)
    kv.put(new, C)

    run = kv.run("copy", "-force", "-format=json", old, new)

    assert json.loads(run.out)["secrets"] == [{"path": old, "target": new, "result": "overwritten"}]
    assert kv.values(new) == [C, B]


# -- interruptions and other writers --


@pytest.mark.parametrize(
    ("verb", "fill", "mounts"),
    [
        *(("move", each, PAIRS[0]) for each in (movable, plain, only_metadata)),
        ("move", plain, ("one", "one")),
        ("move", plain, ("one", "two")),
        ("copy", plain, PAIRS[0]),
    ],
)
def test_a_transfer_that_is_killed_at_any_step_loses_nothing_and_can_be_repeated(kv, verb, fill, mounts):
    for step in itertools.count():
        old, new = kv.new(*mounts)
        fill(kv, old)
        before, kill = kv.history(old), Kill(step)

        run = kv.run(verb, old, new, before=kill)
        run = kv.run(verb, old, new) if kill.has_happened else run

        assert (run.code, kv.history(new), kv.history(old)) == (0, before, None if verb == "move" else before), (
            step,
            run,
        )
        if not kill.has_happened:
            break


def test_a_killed_move_over_another_secret_keeps_both_histories_once(kv):
    for step in itertools.count():
        old, new = kv.new("two", "other")
        plain(kv, old)
        older_deleted(kv, new)

        kv.run("move", "-force", old, new, before=(kill := Kill(step)))
        kv.run("move", "-force", old, new)

        versions = {1: (A, True), 2: (B, False), 3: (A, False), 4: (B, False)}
        assert (kv.history(old), kv.history(new)) == (None, ({}, versions)), step
        if not kill.has_happened:
            break


HISTORIES = st.lists(st.tuples(st.sampled_from([A, B, C]), st.sampled_from(["", "", "delete", "destroy"])), max_size=5)


@given(
    source=HISTORIES.filter(bool),
    target=HISTORIES,
    kept=st.integers(0, 3),
    kills=st.lists(st.integers(0, 20), max_size=3),
)
def test_any_history_survives_a_move_with_any_kills(kv, source, target, kept, kills):
    old, new = kv.new("two", "other")
    kv.write("metadata", old, max_versions=kept)
    for path, versions in ((old, source), (new, target)):
        for number, (data, change) in enumerate(versions, 1):
            kv.put(path, data)
            if change:
                kv.write(change, path, versions=[number])
    before, current, values = kv.history(old), kv.get(old), kv.values(old, new)
    has_deleted = any(is_deleted for _, is_deleted in before[1].values())
    is_refused = (current is None and kv.get(new) is not None) or (has_deleted and kv.product != "conclave")

    for step in [*kills, 1000]:
        run = kv.run("move", "-force", old, new, before=Kill(step))

    assert all(each in kv.values(old, new) for each in values)
    if not (is_refused and kv.history(old) == before):
        assert (kv.history(old), kv.get(new), kv.history(new)[0]) == (None, current, before[0]), run
        assert target or kv.history(new) == before


def test_an_unfinished_copy_is_not_taken_for_the_secret(kv):
    old, new = kv.new("two", "other")
    plain(kv, old)
    kv.run("copy", old, new, before=Kill(2))

    assert all("unfinished copy" in kv.run(verb, "-force", new, old).err for verb in ("copy", "move"))
    assert kv.get(old) == B


@pytest.mark.parametrize("kv", ["conclave"], indirect=True)
def test_the_target_of_an_interrupted_move_of_a_pruned_secret_is_no_source(kv, monkeypatch):
    def fail(*_):
        raise InvalidRequest("interrupted")

    old, new, third = kv.new("two", "other", "two")
    kv.write("metadata", old, max_versions=2)
    kv.put(old, A, A, B, C)
    kv.put(new, A)
    monkeypatch.setattr(moves, "STEP_VERSIONS_MAX", 1)
    with monkeypatch.context() as patch:
        patch.setattr(moves.VersionedMove, "_later_step", fail)
        assert "interrupted" in kv.run("move", "-force", old, new).err

    assert all("unfinished copy" in kv.run(verb, new, third).err for verb in ("copy", "move"))
    assert kv.run("move", old, new).code == 0
    assert kv.values(new) == [A, B, C]


@pytest.mark.parametrize(
    ("mount", "fill", "side"),
    [
        ("one", plain, 0),
        ("two", plain, 0),
        ("two", plain, 1),
        ("two", older_deleted, 0),
    ],
)
def test_a_write_at_any_step_of_a_move_is_kept(kv, mount, fill, side):
    for step in itertools.count():
        paths = kv.new(mount, "other")
        fill(kv, paths[0])

        kv.run("move", *paths, before=(write := Meanwhile(step, partial(kv.put, paths[side], C))))

        if not write.method or (write.method == "DELETE" and kv.product != "conclave"):
            break
        assert C in map(kv.get, paths), step
        assert mount == "one" or all(each in kv.values(*paths) for each in (A, B)), step


@pytest.mark.parametrize("has_copy", [False, True])
@pytest.mark.parametrize("mount", ["one", "two"])
def test_a_move_succeeds_although_a_key_rotation_changes_the_revisions(kv, mount, has_copy, monkeypatch):
    def rotate():
        before = Directory.revision
        monkeypatch.setattr(Directory, "revision", lambda *place: (found := before(*place)) and f"{found}0")

    for step in itertools.count():
        old, new = kv.new(mount, mount)
        for path in (old, new)[: 1 + has_copy]:
            kv.put(path, A)

        run = kv.run("move", old, new, before=(rotation := Meanwhile(step, rotate)))

        assert (run.code, kv.history(old), kv.get(new)) == (0, None, A), step
        if not rotation.method:
            break


def test_a_move_reports_changed_and_new_secrets_and_takes_them_next_time(kv):
    old, new = kv.new("two", "other")
    plain(kv, f"{old}/a")
    change = Meanwhile("POST", lambda: (only_metadata(kv, f"{old}/a"), kv.put(f"{old}/b", C)))

    run = kv.run("move", "-recursive", "-force", old, new, before=change)

    assert (run.code, f"{old}/b: It was written during" in run.err) == (2, True)
    assert ("has changed" in run.err) == (kv.product != "conclave")  # Conclave moves the secret as it is by then.
    assert kv.run("move", "-recursive", "-force", old, new).code == 0
    assert kv.history(f"{new}/a") == ({"custom_metadata": {"a": "b"}}, {1: (A, False), 2: (B, False)})


@pytest.mark.parametrize(("mount", "fill"), [("one", plain), ("two", partial(rich, has_deleted=False))])
def test_two_moves_in_opposite_directions_leave_the_secret(kv, mount, fill, monkeypatch):
    monkeypatch.setattr(moving, "ROUTE", "sys/unknown")  # The server's own move is atomic.
    old, new = kv.new(mount, mount)
    fill(kv, old)
    before = kv.history(old)

    run = kv.run("move", old, new, before=Meanwhile("DELETE", partial(kv.run, "move", new, old)))

    assert (run.code, kv.history(old), kv.history(new)) == (2, before, None)


@pytest.mark.parametrize(("mount", "fill"), [("one", plain), ("two", plain), ("two", deleted)])
def test_opposite_moves_that_are_killed_after_their_removals_leave_the_secret(kv, mount, fill, monkeypatch):
    if kv.product != "conclave":
        return  # It has no conditional removal.

    def killed(*_):
        raise ServerError("killed")

    monkeypatch.setattr(copying, "exists", killed)  # the step after the removal
    for step in itertools.count():
        old, new = kv.new(mount, mount)
        fill(kv, old)
        values, back = kv.values(old), Meanwhile(step, partial(kv.run, "move", "-force", new, old))

        kv.run("move", "-force", old, new, before=back)

        assert all(each in kv.values(old, new) for each in values), step
        if not back.method:
            break


@pytest.mark.parametrize("mount", ["one", "two"])
def test_a_move_onto_an_equal_secret_keeps_a_concurrent_write_to_that(kv, mount):
    if kv.product != "conclave":
        return  # The move does not write there.
    old, new = kv.new(mount, mount)
    kv.put(old, A)
    kv.put(new, A)
    write = partial(kv.put, new, C) if mount == "one" else partial(only_metadata, kv, new)

    run = kv.run("move", old, new, before=Meanwhile("POST", write))

    assert (run.code, kv.get(old)) == (2, A)
    assert kv.history(new) != kv.history(old)


@pytest.mark.parametrize(("flags", "name"), [([], ""), (["-recursive", "-force"], "/a")])
def test_a_repeated_move_says_that_only_its_target_exists(kv, flags, name):
    old, new = kv.new("two", "two")
    assert "exists" not in kv.run("move", *flags, old, new).err
    kv.put(new + name, A)

    run = kv.run("move", *flags, old, new)

    assert (run.code, f"{new} exists" in run.err) == (2, True)


def test_a_move_whose_response_is_lost_succeeds(kv):
    if kv.product != "conclave":
        return  # It has no move of its own.
    old, new = kv.new("two", "two")
    plain(kv, old)
    fields = {"source": kv.api("data", old), "target": kv.api("data", new)}

    run = kv.run("move", old, new, before=Meanwhile("POST", partial(kv.client.write, moving.ROUTE, fields)))

    assert (run.code, kv.values(old, new)) == (0, [A, B])


# -- rights --


@pytest.mark.parametrize("verb", ["copy", "move", "diff", "delete"])
def test_denied_parts_are_listed_and_stay(kv, verb):
    old, new = kv.new("two", "two")
    for name in ("open", "closed", "hidden/x"):
        kv.put(f"{old}/{name}", A)
    token = kv.token(
        {"two/*": ALL, kv.api("data", f"{old}/closed"): "deny", kv.api("metadata", f"{old}/hidden*"): "deny"}
    )

    run = kv.run(verb, "-recursive", *["-force"] * (verb != "diff"), old, *[new] * (verb != "delete"), token=token)

    assert (run.code, f"{old}/closed:" in run.err, f"{old}/hidden/:" in run.err) == (2, True, True)
    assert kv.get(f"{old}/closed") == kv.get(f"{old}/hidden/x") == A
    assert (kv.get(f"{old}/open") is None) == (verb in ("move", "delete"))


@pytest.mark.parametrize("denied", ["two/undelete/*", "other/data/*", "other/delete/*"])
def test_a_move_that_lacks_a_right_leaves_its_source_as_it_was(kv, denied):
    old, new = kv.new("two", "other")
    older_deleted(kv, old)
    before = kv.history(old)

    run = kv.run("move", old, new, token=kv.token({"two/*": ALL, "other/*": ALL, denied: "deny"}))

    assert (run.code, kv.history(old)) == (2, before)


def test_a_plain_history_needs_no_right_to_write_metadata_and_a_diff_none_to_read_it(kv):
    old, new = kv.new("two", "two")
    plain(kv, old)

    assert kv.run("copy", old, new, token=kv.token({"two/data/*": ALL, "two/metadata/*": "read"})).code == 0
    assert kv.run("diff", old, new, token=kv.token({"two/data/*": "read"})) == (0, "", "")
    assert kv.values(new) == [A, B]


@pytest.mark.parametrize(
    ("side", "family", "guarded"), [(0, "data", "read"), (1, "data", "create"), (0, "metadata", "delete")]
)
def test_a_step_that_needs_an_approval_is_no_success(kv, side, family, guarded):
    if kv.product == "vault":
        return  # Its free edition has no control groups.
    paths = kv.new("two", "two")
    kv.put(paths[0], A)
    identity = 'identity {\ngroup_names = ["ops"]\napprovals = 1\n}'
    factor = f'factor "ops" {{\ncontrolled_capabilities = ["{guarded}"]\n{identity}\n}}'
    rule = f'capabilities = {json.dumps(ALL.split())}\ncontrol_group = {{\nttl = "1h"\n{factor}\n}}'
    token = kv.token({"two/*": ALL}, f'path "{kv.api(family, paths[side])}" {{\n{rule}\n}}')

    run = kv.run("move", *paths, token=token)

    assert (run.code, kv.get(paths[0])) == (2, A)
    assert "approval" in run.err
    assert guarded != "read" or "approval" in kv.run("export", paths[0], os.devnull, token=token).err


def test_a_move_stays_in_its_namespace_unless_a_path_names_another(kv):
    if kv.product == "vault":
        return  # Its free edition has no namespaces.
    kv.client.write("sys/namespaces/team", {})
    team = Trees(kv.client.settings._replace(namespace="team/"), kv.product)
    old, new = kv.new("two", "one")
    kv.put(old, A)
    team.put(old, B)

    assert team.run("move", old, new).code == 0
    assert [each.get(path) for each in (kv, team) for path in (old, new)] == [A, None, None, B]
    assert (kv.run("move", old, f"team/{old}").code, kv.get(old), team.get(old)) == (0, None, A)


# -- delete and diff --


@pytest.mark.parametrize(
    ("mount", "verb", "left"), [("two", "delete", [A, B]), ("two", "metadata delete", []), ("one", "delete", [])]
)
def test_a_tree_is_deleted_like_one_secret(kv, mount, verb, left):
    (top,) = kv.new(mount)
    kv.put(top, A)
    kv.put(f"{top}/a/b", B)

    run = kv.run(*verb.split(), "-recursive", top, answer="yes\n")

    assert (run.code, kv.get(top), kv.get(f"{top}/a/b"), kv.values(top, f"{top}/a/b")) == (0, None, None, left)
    assert ("permanently" in run.err) == (not left)


DELETIONS = [("one", "delete"), ("two", "delete"), ("two", "metadata delete"), ("two", "destroy -versions=1")]


@pytest.mark.parametrize("end", ["", "/"])
@pytest.mark.parametrize(("mount", "verb"), DELETIONS)
def test_a_secret_that_is_also_a_folder_is_deleted_alone(kv, mount, verb, end):
    (top,) = kv.new(mount)
    kv.put(top, A)
    kv.put(f"{top}/a", B)

    assert (kv.run("delete", "-dry-run", top + end).code, kv.get(top)) == (0, A)
    run = kv.run(*verb.split(), top + end)

    assert (run.code, "a folder" in run.err, kv.get(top), kv.get(f"{top}/a")) == (0, True, None, B)
    assert kv.run("delete", f"{top}/a", token=kv.token({f"{mount}/*": "delete"})).code == 0


@pytest.mark.parametrize(("mount", "verb"), [*DELETIONS, ("two", "undelete -versions=1")])
def test_a_deletion_can_be_repeated_when_only_the_folder_is_left(kv, mount, verb):
    (top,) = kv.new(mount)
    kv.put(f"{top}/a", B)

    run, with_slash = kv.run(*verb.split(), top), kv.run(*verb.split(), f"{top}/")

    code = 2 if "undelete" in verb else 0  # Only a deletion may match nothing.
    assert (run.code, "is a folder" in run.err, kv.get(f"{top}/a")) == (code, True, B)
    assert (with_slash.code, "is a folder" in with_slash.err) == (1 if kv.product == "conclave" else code, True)


@pytest.mark.parametrize("end", ["", "/"])
@pytest.mark.parametrize(("mount", "verb"), DELETIONS)
def test_a_deletion_needs_only_one_use_of_a_token(kv, mount, verb, end):
    tops = kv.new(*[mount] * (2 if kv.product == "conclave" else 1))  # Elsewhere, the query for the mount may count.
    token = kv.client.write("auth/token/create", {"num_uses": 2}).auth["client_token"]
    for top in tops:
        kv.put(top, A)
        kv.put(f"{top}/a", B)

    runs = [kv.run(*verb.split(), top + end, token=token) for top in tops]

    assert {(run.code, kv.get(top)) for run, top in zip(runs, tops, strict=True)} == {(0, None)}


def test_a_diff_names_keys_and_shows_values_only_on_request(kv):
    a, b = kv.new("one", "two")
    kv.put(f"{a}/db", {"same": {"x": 1}, "type": 1, "old\x1b": "hunter\n"})
    kv.put(f"{b}/db", {"same": {"x": 1}, "type": True, "new": None})
    kv.put(f"{a}/gone", A)
    deleted(kv, f"{b}/gone")

    run = kv.run("diff", a, b)

    assert run[:2] == (
        1,
        f"--- {a}/db\n+++ {b}/db\n+ new\n- old\\x1b\n~ type\n--- {a}/gone\n+++ {b}/gone (missing)\n- k\n",
    )
    assert "hunter" not in kv.run("diff", "-format=json", a, b).out
    assert kv.run("diff", "-show-values", f"{a}/db", f"{b}/db").out.endswith('"hunter\\n"\n~ type: 1 -> true\n')


def test_a_diff_of_two_secrets_mentions_those_below_them(kv):
    a, b = kv.new("one", "two")
    for path in (a, b, f"{b}/x"):
        kv.put(path, A)

    assert "-recursive" in kv.run("diff", a, b).err
    assert kv.run("diff", "-recursive", a, b).code == 1


def test_a_walk_continues_after_any_path(kv):
    (top,) = kv.new("two")
    for name in NAMES:
        kv.put(top + name, A)
    remote, paths = Remote(kv.client.settings), sorted(name[1:] for name in NAMES)

    rests = [list(walk(remote, Folder("two", top[4:], True), Report(), after=after)) for after in [None, *paths]]
    remote.close()

    assert rests == [paths[start:] for start in range(len(paths) + 1)]


@pytest.mark.parametrize("line", ["metadata delete OLD", "move OLD NEW", "copy NEW OLD"])
def test_a_name_that_ends_in_a_space_never_means_its_neighbour(kv, line):
    old, new = kv.new("two", "two")
    for path, data in ((old, A), (f"{old} ", B), (new, C)):
        kv.put(f"{path}/db", data)

    def run(spelling):
        words = [{"OLD": spelling, "NEW": new}.get(word, word) for word in line.split()]
        verbs = 2 if words[0] == "metadata" else 1
        return kv.run(*words[:verbs], "-recursive", "-force", *words[verbs:])

    refused, exact = run(f"{old} "), run(f"./{old} /.")

    assert (refused.code, "white space" in refused.err, exact.code) == (1, True, 0)
    assert (kv.values(f"{old}/db"), kv.values(f"{old} /db") != [B]) == ([A], True)


@pytest.mark.parametrize("fill", [only_metadata, plain, deleted])
def test_a_copy_of_the_current_data_needs_no_right_to_read_metadata(kv, fill):
    old, new = kv.new("two", "two")
    kv.put(f"{old}/a", C)
    kv.put(f"{old}/b", C)
    fill(kv, f"{new}/a")
    token = kv.token({"two/data/*": ALL, "two/metadata/*": "list"})

    run = kv.run("copy", "-current-only", "-recursive", "-force", old, new, token=token)

    assert (run.code, kv.get(f"{new}/a"), kv.get(f"{new}/b")) == (0, C, C)
