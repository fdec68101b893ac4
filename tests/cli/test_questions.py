"""`-yes` skips every command's question."""

import ast
import io
import re
from pathlib import Path

import pytest

from conclave import cli
from conclave.cli.command import YES, Call
from conclave.cli.flags import parse_flags
from conclave.cli.registry import REGISTRY, load

SOURCES = sorted(Path(cli.__file__).parent.rglob("*.py"))
WITH_FORCE = ["kv copy", "kv move", "kv delete", "kv undelete", "kv metadata delete", "operator rotate"]


def asking_commands():
    """Return the commands that lead to a question, through the functions and classes that they name."""
    uses, asking = {}, set()
    for file in SOURCES:
        module = ".".join(("conclave.cli", *file.relative_to(cli.__path__[0]).with_suffix("").parts))
        tree = ast.parse(file.read_text("utf-8"))
        imports = [each for each in ast.walk(tree) if isinstance(each, ast.ImportFrom)]
        origins = {name.asname or name.name: f"{each.module}.{name.name}" for each in imports for name in each.names}
        for each in tree.body:
            if isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef) and each.name != "Call":
                names = [ast.unparse(node) for node in ast.walk(each) if isinstance(node, ast.Name | ast.Attribute)]
                parts = [name.partition(".") for name in names]
                own = f"{module}.{each.name}"
                uses[own] = {origins.get(first, f"{module}.{first}") + dot + rest for first, dot, rest in parts}
                asking |= {own for name in names if name.endswith(("call.confirm", "call.agrees"))}
    while more := {name for name, used in uses.items() if used & asking} - asking:
        asking |= more
    return {name for name, place in REGISTRY.items() if place.replace(":", ".") in asking}


@pytest.mark.slow
def test_exactly_the_commands_that_ask_have_the_flag():
    with_flag = {name for name in REGISTRY if any(flag.name == YES.name for flag in load(name).flags)}

    assert asking_commands() == with_flag >= {*WITH_FORCE, "backup restore", "kv edit"}


def test_no_command_has_its_own_way_to_ask():
    asks = re.compile(r"(?i)\by(es)?/no?\b|stdin\.readline|\binput\(")

    assert {file.name for file in SOURCES if asks.search(file.read_text("utf-8"))} == {"command.py", "reading.py"}


@pytest.mark.parametrize("name", WITH_FORCE)
@pytest.mark.parametrize(("words", "is_agreed"), [(["-yes"], True), (["-force"], True), ([], False)])
def test_the_flag_and_its_released_name_answer_without_a_terminal(name, words, is_agreed):
    values, out = parse_flags(load(name).flags, words, {}).values, io.StringIO()
    call = Call(values, [], environment={}, stdin=io.StringIO("y\n"), stdout=out, stderr=out)

    assert (call.agrees("Continue?"), out.getvalue()) == (is_agreed, "")
