"""Each row of the threat model names its tests, and they exist."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs/reference/security.md").read_text("utf-8")
TEST = re.compile(r"`(tests/[\w/]+\.py)::(\w+)`")


def test_each_row_names_a_test() -> None:
    section = PAGE.partition("## Threat model\n")[2].partition("\n## ")[0]
    rows = re.findall(r"^\| (?!who \|).*", section, re.MULTILINE)

    assert rows
    assert [row for row in rows if not TEST.search(row)] == []


def test_each_named_test_exists() -> None:
    assert [name for file, name in TEST.findall(PAGE) if f"def {name}(" not in (ROOT / file).read_text("utf-8")] == []
