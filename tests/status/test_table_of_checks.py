"""The alert rules and the manual agree with the table of conditions.

After a change of the table, or of a page's title, write the index anew:

    python -m tests.status.test_table_of_checks
"""

import re
from pathlib import Path

import pytest
import yaml

from conclave.cluster.checks import ALTERNATIVES, NODE_CHECKS, Check, Kind, page_named

ROOT = Path(__file__).parents[2]
INDEX = ROOT / "docs/guides/operate/troubleshooting.md"
REFERENCE = ROOT / "docs/reference/health.md"
HEAD = "| fault | alert | go to |\n"
FAULTS = [check for check in Check if check.kind is not Kind.NOTICE]


def index_row(page):
    title, checks = (ROOT / page).read_text().splitlines()[0][2:], [each for each in FAULTS if each.page == page]
    names = ", ".join(f"`{each.label}`" for each in checks)
    alerts = ", ".join(f'<a id="{name.lower()}"></a>`{name}`' for each in checks for name in each.alerts)
    return f"| {names} | {alerts} | [{title}](../emergencies/{Path(page).name}) |\n"


def with_index(text):
    rows = "".join(map(index_row, dict.fromkeys(check.page for check in FAULTS)))
    return re.sub(re.escape(HEAD) + r"(\|.*\n)*", f"{HEAD}|---|---|---|\n{rows}", text)


def test_the_index_of_emergencies_is_that_of_the_table():
    assert HEAD in INDEX.read_text()
    assert INDEX.read_text() == with_index(INDEX.read_text())


def test_each_alert_has_one_row_and_its_page():
    groups = yaml.safe_load((ROOT / "conclave/telemetry/monitoring/alerts.yaml").read_text())["groups"]
    rules = {(it["alert"], it["annotations"]["runbook"]) for group in groups for it in group["rules"] if "alert" in it}

    assert sorted(rules) == sorted((name, check.page) for check in Check for name in check.alerts)


def test_each_emergency_is_the_page_of_a_fault():
    named = {check.page for check in FAULTS} | {page_named(page) for it in ALTERNATIVES.values() for _, page in it}

    assert named == {str(page.relative_to(ROOT)) for page in ROOT.glob("docs/guides/emergencies/*.md")}


def test_the_reference_has_the_severity_of_each_condition_of_a_node():
    rows = re.findall(r"^\| (`.*`) \| (failed|unavailable|degraded|warning) \|", REFERENCE.read_text(), re.MULTILINE)
    listed = {name.strip("`"): severity for names, severity in rows for name in names.split(", ")}

    assert listed == {check.label: check.severity.name.lower() for check in NODE_CHECKS}


@pytest.mark.parametrize("check", Check)
def test_each_row_is_documented(check):
    assert f"`{check.label}`" in REFERENCE.read_text()
    assert (ROOT / check.page).exists()


if __name__ == "__main__":
    INDEX.write_text(with_index(INDEX.read_text()))
