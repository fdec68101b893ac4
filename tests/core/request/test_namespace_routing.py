"""In which namespace a request runs, and which namespaces reject it."""

import pytest
from msgspec import structs

from conclave.core.request import namespace_routing as routing
from conclave.core.routing.namespaces import ROOT_NAMESPACE, Namespace
from conclave.core.state.derived import Derived
from conclave.sdk.engine import Operation
from conclave.sdk.errors import InvalidRequest, NotFound, Sealed, Unavailable
from tests.clients import client
from tests.support.fakes import request_for

READ, UPDATE = Operation.READ, Operation.UPDATE
TEAM = Namespace("Team01", "1", "team/", ("",))
APP = Namespace("App002", "2", "team/app/", ("", TEAM.id))
OTHER = Namespace("Other3", "3", "teams/", ("",))
LOCKED, DELETING, SEALED = {"lock": "hash"}, {"is_deleting": True}, {"seal_ids": (TEAM.id,)}
UNLOCK = "sys/namespaces/api-lock/unlock"


class Tree:
    """The three namespaces, in a transaction that is never committed."""

    def __init__(self, fake):
        self.root, self.places = fake.view(), fake.pipeline.planner.places
        for each in (TEAM, APP, OTHER):
            self.change(each)

    def change(self, namespace, **fields):
        self.root.namespaces.put(structs.replace(namespace, **fields))

    def locate(self, header, path, fields=None, **more):
        sent = request_for(UPDATE, path, fields, namespace=header, **more)
        request, view = routing.locate(sent, self.root, self.places)
        assert request.namespace == view.namespace.path
        return request.namespace, request.path

    def check(self, namespace, path):
        routing.check_serves(self.root.above(namespace.id), request_for(UPDATE, path), self.places)


@pytest.fixture(scope="module")
def fake():
    with client() as vault:
        yield vault.fake


@pytest.fixture
def tree(fake):
    return Tree(fake)


@pytest.mark.parametrize(
    ("header", "path", "found"),
    [
        ("", "kv/a", ("", "kv/a")),
        ("", "team", ("", "team")),
        ("", "Team/a", ("", "Team/a")),
        ("", "app/a", ("", "app/a")),
        ("", "team/app/kv/a", ("team/app/", "kv/a")),
        ("team/", "app/a", ("team/app/", "a")),
        ("team/", "teams/a", ("team/", "teams/a")),
        ("teams/", "app/a", ("teams/", "app/a")),
        ("team/", f"kv/a.{APP.id}", ("team/", f"kv/a.{APP.id}")),
    ],
)
def test_the_path_continues_the_header(tree, header, path, found):
    assert tree.locate(header, path) == found


def test_a_header_must_name_a_namespace_completely(tree):
    with pytest.raises(NotFound):
        tree.locate("team/missing/", "kv/a")


def test_long_segments_are_not_cached(tree, monkeypatch):
    lengths, get = [], Derived.get
    monkeypatch.setattr(Derived, "get", lambda self, view, key: lengths.append(len(key[1])) or get(self, view, key))

    for length in (127, 128):
        tree.locate("", "x" * length + "/a")

    assert lengths == [128]


# -- tokens and leases --


@pytest.mark.parametrize(
    "path",
    [
        *(f"auth/token/{verb}-self" for verb in ("lookup", "renew", "revoke")),
        "sys/wrapping/unwrap",
        "sys/wrapping/rewrap",
    ],
)
def test_a_token_works_on_itself_in_its_own_namespace(tree, path):
    for header in ("", "team/", "team/app/", "teams/"):
        assert tree.locate(header, path, token=f"hvs.a.{TEAM.id}\n") == ("team/", path)


@pytest.mark.parametrize(
    ("field", "paths"),
    [
        ("token", "auth/token/lookup auth/token/renew auth/token/revoke auth/token/revoke-orphan"),
        ("accessor", "auth/token/lookup-accessor auth/token/renew-accessor auth/token/revoke-accessor"),
        ("lease_id", "sys/leases/lookup sys/leases/renew sys/leases/revoke sys/renew sys/revoke"),
        ("unused", "sys/leases/renew/{} sys/leases/revoke/{} sys/renew/{} sys/revoke/{}"),
    ],
)
def test_a_request_follows_its_object_down_but_never_up_or_sideways(tree, field, paths):
    names = f"a.{APP.id}", f"a.{OTHER.id}", "a", "a.Absent"

    for path in paths.split():
        found = [tree.locate("team/", path.format(name), {field: f"{name} "})[0] for name in names]

        assert found == ["team/app/", "team/", "team/", "team/"], path


@pytest.mark.parametrize(
    ("body", "found"),
    [
        (b'{"token": "a.Team01"}'.ljust(32_768), TEAM.id),
        (b'{"token": "a.Team01"}'.ljust(32_769), ""),
        (b'{"token": "a.Team01"', ""),
        (b'{"token": ["a.Team01"]}', ""),
        (b'{"accessor": "a.Team01"}', ""),
    ],
    ids=len,
)
def test_only_its_field_in_a_short_valid_body_names_a_namespace(body, found):
    request = structs.replace(request_for(UPDATE, "auth/token/lookup"), body=body)

    assert routing.target_id(request, request.path) == found


def test_a_body_without_a_suffix_is_not_parsed_before_its_token_is_checked(monkeypatch):
    request = request_for(UPDATE, "auth/token/lookup", {"token": "hvs.abcdefgh"})
    monkeypatch.delattr(type(request), "parameters")

    assert routing.target_id(request, request.path) == ""


def test_the_query_of_a_read_names_a_namespace():
    request = request_for(READ, "auth/token/lookup", query={"token": f"a.{TEAM.id}"})

    assert routing.target_id(request, request.path) == TEAM.id


def test_only_leases_lead_into_a_namespace_that_is_being_deleted(tree):
    tree.change(TEAM, **DELETING)
    tree.change(APP, **DELETING)

    assert tree.locate("team/", f"sys/leases/revoke/a.{APP.id}")[0] == "team/app/"
    assert tree.locate("", "auth/token/revoke", {"token": f"a.{TEAM.id}"})[0] == ""


def test_a_request_cannot_leave_a_locked_namespace(tree):
    tree.change(TEAM, **LOCKED)

    with pytest.raises(Unavailable):
        tree.locate("team/", "auth/token/lookup-self", token="hvs.a")


# -- namespaces that are not open --


@pytest.mark.parametrize(
    ("state", "error", "exception"),
    [
        (LOCKED, Unavailable, UNLOCK),
        (DELETING, NotFound, "sys/leases/revoke"),
        (SEALED, Sealed, "sys/rotate/root/update"),
    ],
)
def test_a_closed_namespace_serves_only_the_routes_for_its_state(tree, state, error, exception):
    tree.change(TEAM, **state)

    tree.check(TEAM, exception)
    tree.check(OTHER, "kv/a")
    for path in {"kv/a", UNLOCK, f"{UNLOCK}/app", "sys/leases/revoke", "sys/rotate/root/update"} - {exception}:
        with pytest.raises(error):
            tree.check(TEAM, path)


@pytest.mark.parametrize(("state", "error"), [(LOCKED, Unavailable), (DELETING, NotFound)])
@pytest.mark.parametrize("path", ["kv/a", UNLOCK])
def test_a_closed_namespace_closes_those_below_it(tree, state, error, path):
    tree.change(TEAM, **state)

    with pytest.raises(error):
        tree.check(APP, path)


def test_an_abandoned_namespace_serves_not_even_its_leases(tree):
    tree.change(TEAM, is_abandoned=True, **DELETING)

    with pytest.raises(NotFound):
        tree.check(TEAM, "sys/leases/revoke")


@pytest.mark.parametrize("path", ["sys/audit/a", "sys/seal", "sys/raw/a"])
def test_only_the_root_namespace_has_the_routes_of_the_cluster(tree, path):
    tree.check(ROOT_NAMESPACE, path)

    with pytest.raises(InvalidRequest, match="only available in root"):
        tree.check(TEAM, path)


@pytest.mark.parametrize(("state", "below"), [({}, ["team/app/"]), (DELETING, []), (SEALED, [])])
def test_a_walk_skips_sealed_and_deleted_namespaces(tree, state, below):
    tree.change(APP, **state)

    assert [each.namespace.path for each in routing.open_namespaces(tree.root.within(TEAM))] == ["team/", *below]


def test_a_path_in_a_field_leads_down_into_open_namespaces(tree):
    found, rest = routing.descend(tree.root.within(TEAM), "app/kv/a")
    assert (found.namespace, rest) == (APP, "kv/a")

    tree.change(APP, **LOCKED)

    with pytest.raises(Unavailable):
        routing.descend(tree.root, "team/app/kv/a")


# -- the header --


@pytest.mark.parametrize(
    ("header", "path", "namespace"),
    [
        ("/", "sys/init", ""),
        ("root/", "kv/a", ""),
        ("rooted", "kv/a", "rooted/"),
        (" /team/app/ ", "sys/mounts", "team/app/"),
        ("team", "sys/seal-status", ""),
    ],
)
def test_a_header_has_one_normal_form(tree, header, path, namespace):
    assert routing.selected(header, path, READ, tree.places) == namespace


@pytest.mark.parametrize("path", ["sys/init", "sys/pprof", "sys/pprof/heap"])
def test_routes_about_the_nodes_reject_the_header(tree, path):
    with pytest.raises(InvalidRequest):
        routing.selected("team", path, READ, tree.places)
