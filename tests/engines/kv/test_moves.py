"""`sys/move-secret` keeps a history as it is, and is judged like the requests that it stands for."""

import json

import pytest

from conclave.engines.kv import moves, records
from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied, RequestError, Unavailable
from conclave.testing.server import Server
from tests.support.grants import add_user, log_in, rule

ROUTE, OLD, NEW = "sys/move-secret", "a/data/old", "b/data/new"
ALL = "create read update delete list"


@pytest.fixture
def vault():
    with Server() as server:
        server.mount("kv-v2", "a")
        server.mount("kv-v2", "b")
        yield server


@pytest.fixture
def small_steps(monkeypatch):
    monkeypatch.setattr(moves, "STEP_VERSIONS_MAX", 2)
    for module in (moves, records):
        monkeypatch.setattr(module, "REMOVED_MAX", 2)


def at(path, area):
    return path.replace("/data/", f"/{area}/", 1)


def put(vault, path, *values):
    for value in values:
        vault.write(path, {"data": {"k": value}})
        vault.advance(1)


def fill(vault, path=OLD):
    """Write small and large versions, a deleted and a destroyed one."""
    put(vault, path, "one", "two" * 900, "three", "four" * 900, "five", "six" * 900, "seven")
    vault.write(at(path, "delete"), {"versions": [2, 5]})
    vault.write(at(path, "destroy"), {"versions": [3]})
    vault.write(at(path, "metadata"), {"custom_metadata": {"team": "ops"}, "owner": "ops", "rotation_period": "1d"})


def metadata(vault, path):
    return vault.read(at(path, "metadata")).data


def values(vault, path):
    """Undelete all versions, and return their values."""
    numbers = list(metadata(vault, path)["versions"])
    vault.write(at(path, "undelete"), {"versions": list(map(int, numbers))})
    versions = metadata(vault, path)["versions"]
    return [vault.read(path, {"version": it}).data["data"]["k"][:5] for it in numbers if not versions[it]["destroyed"]]


def move(client, source=OLD, target=NEW, **more):
    return client.write(ROUTE, {"source": source, "target": target, **more})


def revision(vault, path):
    return vault.read(at(path, "metadata"), {"revision": "true"}).data["conclave_revision"]


def stored_versions(vault, mount):
    view = vault._running.fake.view()
    return view.mount_storage(view.router.locate(mount).mount.uuid).list("version/")


FILLED = ["one", "twotw", "fourf", "five", "sixsi", "seven"]


@pytest.mark.parametrize("target", [NEW, "a/data/new", "team/c/data/new"])
@pytest.mark.parametrize("has_steps", [False, True])
def test_numbers_times_authors_and_states_stay(vault, target, has_steps, request):
    if has_steps:
        request.getfixturevalue("small_steps")
    vault.write("sys/namespaces/team")
    vault.in_namespace("team").mount("kv-v2", "c")
    fill(vault)
    before = metadata(vault, OLD)
    vault.advance(3600)

    move(vault.with_policy(rule("*", ALL)), target=target)

    assert metadata(vault, target) == before
    assert values(vault, target) == FILLED
    with pytest.raises(NotFound):
        metadata(vault, OLD)
    assert target.startswith("a/") or not stored_versions(vault, "a/")


def test_versions_of_the_largest_size_move(vault):
    put(vault, OLD, *(each * ((1 << 20) - 8) for each in "abc"))

    move(vault)

    assert values(vault, NEW) == ["aaaaa", "bbbbb", "ccccc"]


def test_an_existing_target_needs_its_revision_and_keeps_its_versions_and_authors(vault):
    fill(vault)
    put(vault, NEW, "own", "own2")
    own, theirs = (list(metadata(vault, each)["versions"].values()) for each in (NEW, OLD))

    for wrong in ({}, {"target_revision": "x"}, {"target_revision": revision(vault, NEW), "source_revision": "x"}):
        with pytest.raises(InvalidRequest, match="check-and-set"):
            move(vault, **wrong)
    move(vault, target_revision=revision(vault, NEW))

    assert list(metadata(vault, NEW)["versions"].values()) == own + theirs
    assert values(vault, NEW) == ["own", "own2", *FILLED]


def interrupt(monkeypatch, steps, action):
    """Run an action in place of one step."""
    step, left = moves.VersionedMove.step, [steps]

    def interrupted(self, source, target):
        left[0] -= 1
        if left[0] == -1:
            action(source, target)
        return step(self, source, target)

    monkeypatch.setattr(moves.VersionedMove, "step", interrupted)


def fail(*_):
    raise Unavailable("the leader has failed")


@pytest.mark.usefixtures("small_steps")
@pytest.mark.parametrize("own", [[], ["own"]])
@pytest.mark.parametrize("steps", range(1, 7))
def test_an_interrupted_move_shows_only_current_data_and_continues(vault, monkeypatch, steps, own):
    fill(vault)
    put(vault, NEW, *own)
    interrupt(monkeypatch, steps, fail)

    with pytest.raises(Unavailable):
        move(vault, target_revision=revision(vault, NEW) if own else "")

    assert [vault.read(each).data["data"] for each in (OLD, NEW)] == [{"k": "seven"}] * 2
    for number in (2, 5):
        about = metadata(vault, NEW)["versions"][str(number + len(own))]
        assert about["deletion_time"]
    move(vault, target_revision=revision(vault, NEW))
    assert (values(vault, NEW), metadata(vault, NEW)["custom_metadata"]) == (own + FILLED, {"team": "ops"})
    assert not stored_versions(vault, "a/")


@pytest.mark.usefixtures("small_steps")
@pytest.mark.parametrize(("own_count", "first"), [(0, 4), (1, 2), (2, 3), (5, 6)])
def test_the_mark_names_the_first_moved_version_of_a_pruned_source(vault, monkeypatch, own_count, first):
    vault.write(at(OLD, "metadata"), {"max_versions": 4})
    put(vault, OLD, *"abcdefg")
    own = ["own"] * own_count
    put(vault, NEW, *own)
    interrupt(monkeypatch, 1, fail)

    with pytest.raises(Unavailable):
        move(vault, target_revision=revision(vault, NEW) if own else "")

    assert metadata(vault, NEW)["custom_metadata"] == {moves.MARK: str(first)}
    move(vault, target_revision=revision(vault, NEW))
    assert values(vault, NEW) == [*own, *"defg"]


@pytest.mark.usefixtures("small_steps")
@pytest.mark.parametrize("side", [0, 1])
def test_a_write_between_two_steps_stops_the_move(vault, monkeypatch, side):
    def write(*sides):
        ctx, name = sides[side][:2]
        records.add_version(ctx, name, records.load(ctx, name), records.load_config(ctx), b"{}", "update")

    fill(vault)
    interrupt(monkeypatch, 1, write)

    with pytest.raises(InvalidRequest, match="has changed"):
        move(vault)

    assert values(vault, OLD) == FILLED


@pytest.mark.parametrize("approvers", ["", "leads"])
@pytest.mark.parametrize(
    "path", [OLD, "a/metadata/old", "a/undelete/old", NEW, "b/metadata/new", "b/delete/new", ROUTE]
)
def test_each_right_is_needed_without_an_approval(vault, path, approvers):
    fill(vault)
    client = vault.with_policy(
        rule("a/*", ALL) + rule("b/*", ALL) + rule(path, ALL if approvers else "deny", approvers)
    )

    if approvers and path == ROUTE:
        assert "approval" in move(client).warnings[0]
    else:
        with pytest.raises(PermissionDenied):
            move(client)

    assert values(vault, OLD) == FILLED
    with pytest.raises(NotFound):
        metadata(vault, NEW)


@pytest.mark.parametrize(
    ("path", "parameter"), [(OLD, "version"), (NEW, "data"), ("b/metadata/new", "custom_metadata")]
)
def test_parameter_rules_hold_also_in_a_check(vault, path, parameter):
    fill(vault)
    guard = (
        f'path "{path}" {{\ncapabilities = {json.dumps(ALL.split())}\ndenied_parameters = {{ {parameter} = [] }}\n}}'
    )
    client = vault.with_policy(rule("a/*", ALL) + rule("b/*", ALL) + guard)

    for send in (client.read, client.write):
        with pytest.raises(PermissionDenied, match=path):
            send(ROUTE, {"source": OLD, "target": NEW})


@pytest.mark.parametrize(("source", "target"), [("write", "manage"), ("manage", "read"), ("manage", "write")])
def test_grants_need_manage_for_the_source_and_for_metadata(vault, source, target):
    fill(vault)
    vault.enable_auth("userpass")
    add_user(vault, "ada")
    ada = log_in(vault, "ada")
    for path, level in (("a/", source), ("b/", target)):
        vault.write("sys/access/grant", {"name": "ada", "path": path, "level": level})

    with pytest.raises(PermissionDenied):
        move(ada)
    for path in ("a/", "b/"):
        vault.write("sys/access/grant", {"name": "ada", "path": path, "level": "manage"})
    move(ada)


def test_the_audit_log_and_events_have_both_paths_but_no_value(vault, tmp_path):
    fill(vault)
    log = tmp_path / "audit.log"
    vault.write("sys/audit/file", {"type": "file", "options": {"file_path": str(log)}})
    vault.record_events()

    vault.read(ROUTE, {"source": OLD, "target": NEW})
    move(vault)

    inner = [each for each in map(json.loads, log.read_text().splitlines()) if "." in each["request"].get("id", "")]
    responses = [(it["request"]["operation"], it["request"]["path"]) for it in inner if it["type"] == "response"]
    assert {("read", OLD), ("create", NEW), ("create", "b/metadata/new"), ("delete", "a/metadata/old")} < {*responses}
    assert len({each["request"]["id"] for each in inner}) == len(responses) == len(inner) / 2
    assert "seven" not in log.read_text()
    assert [(each.type, each.path) for each in vault.take_events()] == [
        ("kv-v2/data-write", NEW),
        ("kv-v2/metadata-write", "b/metadata/new"),
        ("kv-v2/metadata-delete", OLD),
    ]


def test_a_rotation_stays_on_schedule(vault):
    vault.write(at(OLD, "metadata"), {"generate": {"k": ""}, "rotation_period": "1h"})
    put(vault, OLD, "first")
    vault.advance(3000)

    move(vault)
    vault.advance(700)

    assert metadata(vault, NEW)["current_version"] == 2


def test_the_lifetime_of_another_mount_applies(vault):
    vault.write("b/config", {"delete_version_after": "1h"})
    put(vault, OLD, "first")

    assert "delete_version_after" in move(vault).warnings[0]
    assert metadata(vault, NEW)["versions"]["1"]["deletion_time"]


@pytest.mark.parametrize(
    "target",
    [
        *("", OLD, "b/data/", "b/data/x/", "b/data/../x", "b/data//x", "b/data/a\nb", "b/data/" + "x" * 2049),
        *("b/new", "b/metadata/new", "flat/x", "cubbyhole/x", "nowhere/data/x", "sys/health", "team/b/data/x"),
    ],
    ids=lambda path: repr(path[:20]),
)
def test_a_wrong_target_is_rejected(vault, target):
    vault.mount("kv", "flat")
    vault.write("sys/namespaces/team")
    vault.in_namespace("team").mount("kv-v2", "b")
    vault.write("sys/namespaces/api-lock/lock/team")
    put(vault, OLD, "first")

    with pytest.raises(RequestError) as raised:
        move(vault, target=target)

    assert (values(vault, OLD), "internal" in str(raised.value)) == (["first"], False)
