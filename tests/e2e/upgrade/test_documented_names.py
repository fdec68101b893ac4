"""Engines written for a release keep working: each name of each module that its manual documents can be imported."""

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


def public_names(file):
    names = set()
    for node in ast.parse(file.read_text(encoding="utf-8")).body:
        match node:
            case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name) | ast.ClassDef(name=name):
                names.add(name)
            case ast.AnnAssign(target=ast.Name(id=name)):
                names.add(name)
    return {name for name in names if not name.startswith("_")}


def test_every_public_name_of_a_documented_module_still_exists(program):
    files = {module: program / f"{module.replace('.', '/')}.py" for module in _moved.MODULES}
    released = {module: public_names(file) for module, file in files.items() if file.exists()}

    missing = [
        f"{module}.{name}"
        for module, names in released.items()
        for name in names
        if not hasattr(importlib.import_module(module), name)
    ]

    assert "conclave.core.contract" in released
    assert missing == []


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
        for node in ast.walk(ast.parse(file.read_text(encoding="utf-8")))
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
