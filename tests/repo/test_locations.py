"""Where a path leads is found out by the router; only the files that put the paths of mounts together look at how they
begin."""

import ast
from collections.abc import Iterator

from tests.support.source import ROOT, source_files

BEGINNINGS = {"AUTH_PREFIX", "SYSTEM_PATH", "CUBBYHOLE_PATH", "IDENTITY_PATH", "TOKEN_PATH"}
TEXTS = ("auth/", "sys/", "cubbyhole/", "identity/")


def looks_at_a_beginning(node: ast.AST) -> bool:
    if not (isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute)):
        return False
    if node.func.attr not in ("startswith", "removeprefix"):
        return False
    names = {each.id for each in ast.walk(node) if isinstance(each, ast.Name)}
    texts = [each.value for each in ast.walk(node) if isinstance(each, ast.Constant) and isinstance(each.value, str)]
    return bool(names & BEGINNINGS) or any(text.startswith(TEXTS) for text in texts)


def places() -> Iterator[str]:
    for file in source_files("core", "sdk", "system", "engines", "methods"):
        for node in ast.walk(ast.parse(file.read_text(encoding="utf-8"))):
            if looks_at_a_beginning(node):
                yield f"{file.relative_to(ROOT)}"


def test_only_two_files_look_at_how_a_path_begins() -> None:
    assert set(places()) == {"conclave/core/routing/mounts.py", "conclave/sdk/names.py"}
