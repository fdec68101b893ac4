"""The stored and sent types differ from those of the last release only as a rolling upgrade allows."""

import re

import pytest

from conclave.sdk import Engine
from tests.repo.stored_types import shapes
from tests.repo.stored_types.changes import CHANGES
from tests.repo.stored_types.record import last_release
from tests.repo.stored_types.rules import problems
from tests.support.source import ROOT


def requests_of(base):
    for engine in base.__subclasses__():
        yield from (each.fields for each in engine.declarations() if each.fields is not None)
        yield from requests_of(engine)


def test_each_change_of_a_stored_type_is_safe_during_an_upgrade():
    current = shapes.current()  # It imports all engines.

    found = problems(last_release(), current, CHANGES, set(requests_of(Engine)))

    if found:
        pytest.fail("\n\n".join(found), pytrace=False)


def test_the_recorded_types_are_those_of_the_last_release():
    table = (ROOT / "docs/internals/releases.md").read_text()

    commit = re.findall(r"^\| [\d.]+ \| (\w+) \|", table, re.MULTILINE)[-1]

    assert last_release().commit == commit, f"run: python -m tests.repo.stored_types.record {commit}"
