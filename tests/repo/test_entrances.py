"""Features ask `permits` whether a client may send a request, because `Acl.check` knows only what its caller tells it."""

import ast
import re

import pytest

from tests.support.source import PACKAGE, source_files

DECIDING = {
    "core/request/authorization.py": ["acl"],
    "core/context/equivalents.py": ["acl"],
    "core/policy/explain.py": ["acl"],
    "core/search/visibility.py": ["self._acl"],
}


def checked_acls(text):
    """Return the ACLs whose `check` a module uses: known by their names, or by the argument that each call needs."""
    if not (re.search(r"\.check\b", text) and re.search(r"acl|Acl|parameters=", text)):
        return []
    nodes = list(ast.walk(ast.parse(text)))
    calls = [it for it in nodes if isinstance(it, ast.Call) and any(each.arg == "parameters" for each in it.keywords)]
    with_parameters = {each for call in calls for each in (call.func, *call.args)}
    uses = [(it, ast.unparse(it.value)) for it in nodes if isinstance(it, ast.Attribute) and it.attr == "check"]
    return [owner for use, owner in uses if re.search(r"(?<![a-z])acl|Acl", owner) or use in with_parameters]


def test_only_the_authorizer_permits_explain_and_search_ask_the_acl():
    found = {file.relative_to(PACKAGE).as_posix(): checked_acls(file.read_text("utf-8")) for file in source_files()}

    assert {name: uses for name, uses in found.items() if uses} == DECIDING


@pytest.mark.parametrize(
    "text",
    [
        "ctx.acl.check(path, operation, **more)",
        "may = acl_of(view, record).check",
        "map(Acl.check, all_rights)",
        "rights.check(path, operation, parameters=dict)",
        "partial(rights.check, parameters=dict)",
    ],
)
def test_the_scan_finds_calls_and_references(text):
    assert checked_acls(text)
