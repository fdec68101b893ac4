"""Three packages are top-level directories, linked into conclave/ and imported through it only (ADR 0022)."""

import os
import re
import subprocess
import sys
import tomllib
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from tests.support.source import ROOT, source_files

LINKED = frozenset({"api", "cluster", "storage"})
IMPORT_EVERYTHING = """\
import importlib, pkgutil, sys
import conclave
for module in pkgutil.walk_packages(conclave.__path__, "conclave."):
    if not module.name.endswith(("__main__", ".windows")):
        importlib.import_module(module.name)
print(" ".join(sorted(sys.modules)))
"""


@pytest.fixture(scope="module")
def project() -> dict[str, Any]:
    return tomllib.loads((ROOT / "pyproject.toml").read_text())


def test_each_linked_package_is_a_directory_and_a_link_to_it() -> None:
    links = {entry.name: entry.readlink() for entry in (ROOT / "conclave").iterdir() if entry.is_symlink()}

    assert links == {name: Path("..") / name for name in LINKED}
    assert all((ROOT / name / "__init__.py").is_file() for name in LINKED)


def test_the_lists_of_linked_packages_agree(project: dict[str, Any]) -> None:
    tools = project["tool"]

    assert set(tools["ruff"]["lint"]["flake8-tidy-imports"]["banned-api"]) == LINKED
    assert set(tools["coverage"]["run"]["source"]) == LINKED | {"conclave"}
    assert set(tools["hatch"]["build"]["targets"]["sdist"]["exclude"]) == {f"/conclave/{name}" for name in LINKED}


def test_every_module_can_be_imported_and_no_linked_package_by_its_bare_name() -> None:
    done = subprocess.run(  # pyproject.toml explains the ignored warning.
        [sys.executable, "-W", "error", "-W", "ignore:You are using a:FutureWarning", "-c", IMPORT_EVERYTHING],
        capture_output=True,
        text=True,
        check=False,
        cwd="/",
        env={"PATH": os.environ["PATH"]},
    )

    assert done.stderr == ""
    assert not LINKED & set(done.stdout.split())


def test_no_module_is_named_like_one_that_a_reader_would_expect_to_be_the_standard_library() -> None:
    names = {file.stem for file in source_files()}

    assert not names & {"secrets", "token", "types", "http", "logging", "queue", "platform", "select", "signal"}


def test_no_directory_has_more_than_20_modules_except_the_lists_of_commands_and_routes():
    counts = Counter(file.parent.relative_to(ROOT).as_posix() for file in source_files())

    assert {name for name, count in counts.items() if count > 20} == {"conclave/cli/commands", "conclave/system/routes"}


def test_every_package_says_what_it_holds() -> None:
    packages = [file for file in source_files() if file.name == "__init__.py"]

    assert [file for file in packages if not file.read_text().startswith('"""')] == []


def test_every_module_that_the_source_mentions_exists() -> None:
    def exists(name: str, directory: Path) -> bool:
        return any((each / name).exists() for each in (directory, *directory.parents) if each.is_relative_to(ROOT))

    mentions = [(file, name) for file in source_files() for name in re.findall(r"`([\w/]+\.py)`", file.read_text())]

    assert [f"{file.relative_to(ROOT)}: {name}" for file, name in mentions if not exists(name, file.parent)] == []
