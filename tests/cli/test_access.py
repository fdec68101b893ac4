"""`access who` and `access show` print what is missing first, and each format safely."""

import json

import pytest

HOLDER = {
    "name": "=ada\x1b[2J",
    "kind": "user",
    "login": "userpass/ada",
    "namespace": "",
    "access": "allow",
    "through": [{"policy": "pay", "sources": ["group ops"]}],
    "accessors": [],
}
PERSON = {
    "name": "ada",
    "entity_id": "e1",
    "disabled": True,
    "logins": [],
    "groups": [],
    "tokens": [],
    "leases": [],
    "policies": [{"name": "pay", "sources": ["group ops"]}],
}


@pytest.fixture
def served(shell):
    answer = {"holders": [HOLDER], "incomplete": ["Some are hidden."], "checked": []}
    shell.server.respond("GET /v1/sys/access/who?operation=list&path=a", body={"data": answer})
    shell.server.respond("GET /v1/sys/access/show?name=ada", body={"data": PERSON})
    return shell


def test_a_table_starts_with_what_is_missing_and_has_no_control_characters(served):
    lines = served("access", "who", "a", "-operation=list").out.splitlines()

    assert lines[0] == "Incomplete: Some are hidden."
    assert lines[-1] == "=ada\\x1b[2J    user    userpass/ada    allow     pay (group ops)"


def test_json_starts_with_what_is_missing(served):
    assert list(json.loads(served("access", "who", "a", "-operation=list", "-format=json").out)) == [
        "incomplete",
        "holders",
        "checked",
    ]


def test_csv_has_only_rows_and_no_formula(served):
    run = served("access", "who", "a", "-operation=list", "-format=csv")

    assert run.out.splitlines()[1].startswith("\"'=ada")
    assert run.err.startswith("Incomplete: ")


def test_a_disabled_person_is_marked_in_the_first_line(served):
    assert served("access", "show", "ada").out.startswith("ada (entity e1) is disabled")


def test_the_csv_of_a_person_names_the_section_of_each_row(served):
    assert served("access", "show", "ada", "-format=csv").out.splitlines()[1].startswith('"policies","pay"')
