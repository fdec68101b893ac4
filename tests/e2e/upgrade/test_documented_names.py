"""Engines written for a release keep working with the old names. `test_interfaces.py` checks that none is missing."""

import ast
import importlib
import subprocess
import sys
from typing import Annotated

import pytest
from msgspec import Struct

from conclave import _moved, sdk
from conclave.engines import REGISTRY
from tests.clients import client
from tests.e2e.upgrade.released import HERE, PROGRAM, unpacked
from tests.support.source import source_files


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    """Return the source of the last release that had the old layout."""
    directory = tmp_path_factory.mktemp("release")
    unpacked(HERE / "format-6.tar.xz", directory)
    return directory / PROGRAM


def test_the_source_of_a_released_engine_runs_unchanged(program, monkeypatch):
    module = type(sys)("released_kv1")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    exec((program / "engines" / "kv1.py").read_text(encoding="utf-8"), vars(module))
    monkeypatch.setitem(REGISTRY, "kv", module.KvV1)

    with client() as vault:
        vault.write("sys/mounts/old", {"type": "kv"})
        vault.write("old/a", {"b": "c"})

        assert vault.keys("old") == ["a"]
    assert issubclass(module.KvV1, sdk.Engine)


@pytest.mark.parametrize(
    "statement", ["from conclave import pem", "import conclave.gotemplate.times", "import conclave.core.errors"]
)
def test_a_documented_import_works_as_the_first_one_of_a_program(statement):
    subprocess.run([sys.executable, "-W", "error", "-c", statement], check=True)


def test_the_source_uses_no_old_name():
    imported = {
        node.module
        for file in source_files()
        if not _moved.MODULES.keys().isdisjoint((text := file.read_text(encoding="utf-8")).split())
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.ImportFrom)
    }

    assert imported & set(_moved.MODULES) == set()


def test_the_documented_functions_of_marks_still_work() -> None:
    idle, marks = map(importlib.import_module, ["conclave.core.idle_fields", "conclave.core.field_marks"])

    class Fields(Struct):
        local: Annotated[bool, idle.idle("no reason")] = False
        size: Annotated[int, marks.needs(sdk.Feature.VAULT_FIELDS)] = 1

    assert (idle.idle_warnings(Fields()), marks.needed_features(Fields())) == ([], [])
    assert idle.idle_warnings(Fields(local=True)) == ["'local' has no effect: no reason"]
    assert marks.needed_features(Fields(size=2)) == [("size", sdk.Feature.VAULT_FIELDS)]


def test_renamed_members_have_the_values_of_the_new_ones() -> None:
    stored = importlib.import_module("conclave.core.policies").StoredPolicy(
        "p", 'path "a" { expiration = 2 }', 1, 1, expires_ns=7
    )

    assert (stored.ends_ns, stored.parsed.ends_ns, stored.parsed.rules[0].ends_ns) == (7, 7, 2 * 10**9)
