"""`kv find` follows cursors, prints every format, and explains a server without search."""

import json

import pytest

SEARCH = "GET /v1/sys/search"
DB = {
    "mount": "secret/",
    "path": "shop/db",
    "version": 2,
    "matches": {"path": False, "keys": ["password", "old\npassword"], "custom_metadata": {"note": "password"}},
}
NOTES = {
    "mount": "wiki/",
    "path": "passwords",
    "version": 1,
    "matches": {"path": True, "keys": [], "custom_metadata": {}},
}


@pytest.fixture
def paged(shell):
    first = {"data": {"results": [DB], "next": "secret/shop/db"}}
    for limit in (1, 1000):
        shell.server.respond(f"{SEARCH}?limit={limit}&query=password", body=first)
    last = {"data": {"results": [NOTES], "next": ""}, "warnings": ["The mount big/ was not searched"]}
    shell.server.respond(f"{SEARCH}?after=secret%2Fshop%2Fdb&limit=1000&query=password", body=last)
    return shell


def test_all_pages_become_one_table(paged):
    run = paged("kv", "find", "password")

    assert run.code == 0
    assert run.out.splitlines() == [
        "Path              Keys                         Custom Metadata",
        "----              ----                         ---------------",
        "secret/shop/db    password, 'old\\npassword'    note=password",
        "wiki/passwords    n/a                          n/a",
    ]
    assert "big/ was not searched" in run.err


def test_json_has_the_results_of_the_api(paged):
    assert json.loads(paged("kv", "find", "-format=json", "password").out) == [DB, NOTES]


def test_yaml_has_them_too(paged):
    assert "path: passwords" in paged("kv", "find", "-format=yaml", "password").out


def test_a_limit_ends_the_search_and_says_so(paged):
    run = paged("kv", "find", "-limit=1", "password")

    assert "wiki/" not in run.out
    assert "more than 1 results" in run.err


@pytest.mark.parametrize("flags", [["-path=secret/shop/"], ["-mount=secret/", "-path=/shop/"]])
@pytest.mark.parametrize(("form", "out", "err"), [("table", "", "No secret found\n"), ("json", "[]\n", "")])
def test_no_result_has_the_exit_code_of_an_empty_listing(shell, flags, form, out, err):
    body = {"data": {"results": [], "next": ""}}
    shell.server.respond(f"{SEARCH}?limit=1000&path=secret%2Fshop%2F&query=a+b", body=body)

    assert shell("kv", "find", f"-format={form}", *flags, "a", "b") == (2, out, err)


@pytest.mark.parametrize(
    ("status", "message"),
    [
        (404, "1 error occurred:\n\t* unsupported path\n\n"),
        (403, "1 error occurred:\n\t* permission denied\n\n"),
        (400, "operation only available in root namespace"),
    ],
)
def test_a_server_without_search_is_named_as_the_cause(shell, status, message):
    shell.server.respond(f"{SEARCH}?limit=1000&query=a", status, {"errors": [message]})

    run = shell("kv", "find", "a")

    assert run.code == 2
    assert "this server has no search" in run.err


def test_it_asks_for_a_folder_that_only_a_wildcard_grants(shell):
    body = {"data": {"results": [], "next": "", "unknown_folders": ["apps/+/"]}}
    shell.server.respond(f"{SEARCH}?limit=1000&query=db", body=body)

    assert "add -path=apps/NAME/" in shell("kv", "find", "db").err
