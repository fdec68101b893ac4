"""The source is what runs: it replaces no method or class of an object, and unpickles nothing from another node."""

import re

import pytest

from tests.support.source import PACKAGE, source_files


@pytest.mark.parametrize(
    ("pattern", "allowed"),
    [
        (r"\.__(class|bases)__ = |MethodType|method-assign", set()),  # mypy rejects a plain assignment to a method
        (r"(import|from) (pickle|marshal|shelve)\b", {"workers/ipc/config_sync.py"}),  # from its own main process
        (
            r"\bsetattr\((?!sys,|\w+, [A-Z\"])",  # with a computed name; these files set only data
            {"core/state/http_settings.py", "engines/identity/records.py"},
        ),
    ],
)
def test_only_known_files_use_a_dynamic_feature(pattern, allowed):
    found = {str(each.relative_to(PACKAGE)) for each in source_files() if re.search(pattern, each.read_text())}

    assert found == allowed
