"""A lazy import saves time and memory only while nothing uses its name during the import of the module."""

import ast
import re
import subprocess
import sys

from tests.support.source import ROOT, source_files

UNUSED_BY_A_NEW_NODE = {"aiohttp", "botocore", "google", "grpc", "jinja2", "jwt", "nacl", "OpenSSL", "psutil", "yaml"}
START_A_NODE = """\
import asyncio, sys
import conclave.server.main
from conclave.testing.vault import FakeVault

async def start():
    node = FakeVault(is_lazy=True)
    await node.initialize()
    await node.unseal()
    await node.stop()

asyncio.run(start())
print(*sys.modules)
"""


def lazy_names(module):
    imports = (each for each in module.body if isinstance(each, ast.Import | ast.ImportFrom) and each.is_lazy)
    return {alias.asname or alias.name.partition(".")[0] for each in imports for alias in each.names}


def names_in_fields(module):
    """Dataclasses and structs look up the names in the annotations of their fields, also within quotes."""
    classes = (each for each in ast.walk(module) if isinstance(each, ast.ClassDef))
    annotations = (each.annotation for kind in classes for each in kind.body if isinstance(each, ast.AnnAssign))
    return {name for annotation in annotations for name in re.findall(r"(?<![\w.])\w+", ast.unparse(annotation))}


def test_a_field_whose_type_is_imported_lazily_names_it_through_an_alias():
    modules = {
        file.relative_to(ROOT): ast.parse(text) for file in source_files() if "\nlazy " in (text := file.read_text())
    }

    assert modules
    assert {file: names for file, each in modules.items() if (names := lazy_names(each) & names_in_fields(each))} == {}


def test_a_new_node_has_imported_no_library_that_it_does_not_use():
    modules = subprocess.run([sys.executable, "-c", START_A_NODE], capture_output=True, text=True, check=True).stdout

    assert UNUSED_BY_A_NEW_NODE & set(modules.split()) == set()
