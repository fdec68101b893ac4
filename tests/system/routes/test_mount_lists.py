"""Pages and selections of the lists of mounts."""

import pytest
from msgspec.structs import replace

from conclave.core.routing.mounts import new_mount
from conclave.sdk.errors import InvalidRequest
from tests.clients import auth_of, client
from tests.support.fakes import data_of, on_loop, started_vault
from tests.support.many_mounts import add_mounts, work_of

VISIBLE = "sys/internal/ui/mounts"
ENGINES = ["a/", "auth-x/", "auth0/", "team/one/", "team/two/", "team2/", "z/"]
METHODS = ["a/", "public/", "team/one/"]


@pytest.fixture(scope="module")
def vault():
    with client() as started:
        for path in ENGINES:
            started.write(f"sys/mounts/{path}", {"type": "kv"})
        for path in METHODS:
            config = {"listing_visibility": "unauth"} if path == "public/" else {}
            started.write(f"sys/auth/{path}", {"type": "userpass", "config": config})
        yield started


@pytest.mark.parametrize("path", ["sys/mounts", "sys/auth"])
def test_the_pages_of_a_table_have_each_mount_once(vault, path):
    found = []
    while page := list(vault.data(path, query={"after": found[-1] if found else "", "limit": "2"})):
        assert len(page) <= 2
        found += page

    assert found == sorted(vault.data(path))


@pytest.mark.parametrize(
    ("query", "engines", "methods"),
    [
        ({"limit": "2"}, ["a/", "auth-x/"], ["a/", "public/"]),
        ({"limit": "2", "after": "auth-x/", "table": "secret"}, ["auth0/", "cubbyhole/"], []),
        ({"after": "public/", "table": "auth"}, [], ["team/one/", "token/"]),
        ({"path": "team/two/a/b"}, ["team/two/"], []),
        ({"path": "auth/team/one"}, [], ["team/one/"]),
        ({"path": "team/"}, [], []),
    ],
)
def test_a_part_of_the_visible_mounts_is_selected(vault, query, engines, methods):
    tables = vault.data(VISIBLE, query=query)

    assert (list(tables["secret"]), list(tables["auth"])) == (engines, methods)


@pytest.mark.parametrize("query", [{"limit": "x"}, {"table": "other"}])
def test_an_invalid_selection_is_rejected(vault, query):
    assert isinstance(vault.read(VISIBLE, query=query), InvalidRequest)


@pytest.mark.parametrize("folder", ["", "auth/", "+/"])
@pytest.mark.parametrize("rest", ["", "*", "+", "+/one/x", "te*", "team", "team/", "team/*", "team/+/x", "team2", "a*"])
def test_the_list_has_the_mounts_that_the_token_can_look_up_and_the_public_ones(vault, folder, rest):
    rule = folder + rest or "auth"
    vault.write("sys/policies/acl/p", {"policy": f'path "{rule}" {{ capabilities = ["read"] }}'})
    token = vault.new_token(policies=["p"], no_default_policy=True).client_token
    paths = [*vault.data("sys/mounts"), *(f"auth/{each}" for each in vault.data("sys/auth"))]
    reached = {path for path in paths if not isinstance(vault.read(f"{VISIBLE}/{path}", token=token), Exception)}

    tables = vault.data(VISIBLE, token=token)

    assert {*tables["secret"], *(f"auth/{each}" for each in tables["auth"])} == reached | {"auth/public/"}


def test_the_lookup_of_a_hidden_mount_shows_nothing(vault):
    for token in ("", vault.new_token(policies=["default"]).client_token):
        assert vault.data(VISIBLE, query={"path": "z/a"}, token=token) == {"auth": {}, "secret": {}}


@on_loop
async def test_a_page_costs_the_same_among_more_mounts():
    async with started_vault() as fake:
        fake.end_work("cleanup")
        await fake.write("sys/policies/acl/p", {"policy": 'path "team0099/*" { capabilities = ["read"] }'})
        token = auth_of(await fake.write("auth/token/create", {"policies": ["p"]})).client_token
        asked = [
            (VISIBLE, fake.root),
            (VISIBLE, token),
            (VISIBLE, ""),
            ("sys/mounts", fake.root),
            ("sys/auth", fake.root),
        ]
        lines = []
        for numbers in (range(100), range(100, 1000)):
            await add_mounts(fake, numbers)
            for _ in range(2):  # The first time fills the caches.
                works = [await work_of(fake.read(path, query={"limit": "10"}, token=each)) for path, each in asked]
            assert all(data_of(work.result) for work in works)
            lines.append([work.lines for work in works])

        assert [(few, many) for few, many in zip(*lines, strict=True) if many > 1.1 * few] == []


@pytest.mark.parametrize(("is_versioned", "version"), [(True, "2"), (False, "1")])
def test_a_public_generic_mount_is_listed_with_the_version_in_effect(monkeypatch, is_versioned, version):
    # Earlier releases stored the option, but not `is_versioned`.
    def as_stored(*arguments, **options):
        return replace(new_mount(*arguments, **options), is_versioned=is_versioned)

    monkeypatch.setattr("conclave.system.routes.mounts.new_mount", as_stored)
    with client() as vault:
        config = {"listing_visibility": "unauth"}
        vault.write("sys/mounts/old", {"type": "generic", "options": {"version": "2"}, "config": config})

        assert vault.data(VISIBLE, token="")["secret"]["old/"]["options"] == {"version": version}
