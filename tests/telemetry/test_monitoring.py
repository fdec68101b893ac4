"""The dashboard and the alert rules agree with the code, the chart and the manual.

`make suite NAME=events` runs their queries."""

import json
import re
import subprocess
from pathlib import Path

import pytest
import yaml

from conclave.telemetry.metrics import LabelledCounter, Metrics, Summary, prometheus_name
from conclave.telemetry.monitoring import ALERTS, DASHBOARD
from tests.clients import client
from tests.support.harness import conclave

ROOT = Path(__file__).resolve().parents[2]
(GROUP,) = yaml.safe_load(ALERTS.read_text())["groups"]
RUNBOOKS = {rule["alert"]: ROOT / rule["annotations"]["runbook"] for rule in GROUP["rules"]}


@pytest.mark.parametrize("file", [ALERTS, DASHBOARD], ids=lambda file: file.name)
def test_the_command_and_the_chart_have_the_same_file(file):
    printed = subprocess.check_output(conclave("monitoring", file.name.partition(".")[0]))

    assert printed == file.read_bytes() == (ROOT / "deploy/helm/conclave/files" / file.name).read_bytes()


def test_queries_use_metrics_that_exist():
    names = {prometheus_name(metric.name) for metric in Metrics()}
    names |= {
        prometheus_name(f"{m.name}_{end}") for m in Metrics() if isinstance(m, Summary) for end in ("sum", "count")
    }

    assert set(re.findall(r"vault_\w+", ALERTS.read_text() + DASHBOARD.read_text())) - names == set()


def test_no_panel_skips_samples_in_a_long_range():
    assert re.findall(r"\[\d+[smhd]\]", DASHBOARD.read_text()) == []


def test_each_panel_has_a_series_from_the_start():
    late = {prometheus_name(each.name) for each in Metrics() if isinstance(each, LabelledCounter) and not each.values}

    for panel in json.loads(DASHBOARD.read_text())["panels"]:
        names = set(re.findall(r"vault_\w+", str(panel)))
        assert not names or names - late, panel["title"]


def test_the_total_of_new_tokens_starts_at_zero():
    with client() as vault:
        total = vault.fake.pipeline.metrics.tokens_issued
        before = total.value

        vault.new_token(ttl="5m")

        assert (before, total.value) == (0, 1)


@pytest.mark.parametrize("alert", RUNBOOKS)
def test_each_alert_links_to_an_emergency_page_that_names_it(alert):
    page = RUNBOOKS[alert]

    assert page.parent == ROOT / "docs/guides/emergencies"
    assert alert in re.findall(r"\w+", page.read_text("utf-8"))


def test_the_anchors_that_released_rules_link_to_lead_to_the_same_pages():
    index = ROOT / "docs/guides/operate/troubleshooting.md"
    links = re.findall(r'<a id="(\w+)"></a>`(\w+)`(?=.*\]\((.+)\))', index.read_text("utf-8"))

    found = {alert: (anchor, (index.parent / link).resolve()) for anchor, alert, link in links}

    assert found == {alert: (alert.lower(), page) for alert, page in RUNBOOKS.items()}
