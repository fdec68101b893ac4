"""Every page has a scenario, and the scenarios run its commands."""

import ast
from pathlib import Path

import pytest

from tests.e2e.emergencies.on_call import PAGES, STATUS, command_with, commands_on

NAMES = sorted(page.stem for page in PAGES.glob("*.md"))
NOT_RUN = {
    "audit-fails": ["chown"],  # There is no such user.
    "external-system-fails": ["events subscribe"],  # It never ends.
    "node-lost": ["login", "invite", "setup -join"],  # deploy/test_setup.py
    "restore": ["setup -empty"],  # deploy/test_setup.py
    "promote": ["export", "-init", "-nonce", "-decode", "list-peers", "promote -dr-token"],  # replication/test_guide.py
}


def arguments_of(name, scenario):
    calls = (it for it in ast.walk(scenario) if isinstance(it, ast.Call) and ast.unparse(it.func).endswith(name))
    return [each.value for call in calls for each in call.args if isinstance(each, ast.Constant)]


@pytest.fixture(scope="module")
def scenarios():
    found = [each for file in Path(__file__).parent.glob("test_*.py") for each in ast.parse(file.read_text()).body]
    return [(arguments_of("deploy", it), arguments_of(".run", it)) for it in found if ".sees_health" in ast.unparse(it)]


@pytest.mark.parametrize("page", NAMES)
def test_each_page_has_scenarios_that_run_its_commands(page, scenarios):
    selections = [words for pages, run in scenarios if page in pages for words in run]

    assert selections
    assert {command_with(page, words) for words in (STATUS, *selections, *NOT_RUN.get(page, ()))} == commands_on(page)


@pytest.mark.parametrize("page", NAMES)
def test_each_page_starts_and_ends_with_the_status(page):
    _title, first, *_, last = (PAGES / f"{page}.md").read_text().split("\n\n")

    assert STATUS in first
    assert STATUS in last
