"""This version has every stable interface of each release. `interface.py` records them from the release's own program."""

import json
import os
import re
import subprocess
import sys
import tarfile
from pathlib import Path
from typing import Any

import pytest
import yaml

from conclave import _moved
from tests.e2e.chart.rendering import CHART
from tests.e2e.kubernetes.releases import RELEASED_CHARTS
from tests.e2e.upgrade import interface
from tests.e2e.upgrade.released import PROGRAM, packs, program_of, unpacked

FIRST_MODULES = ["conclave.core.contract", "conclave.core.errors"]
MAIN_CLASSES = "AclClient|AwsClient|AwsError|AwsSettings|Account|Session|Google|GoogleMount|Credentials|Access"
EXEMPT = {
    rf"sdk\.\w+\.(aws|azure|google|acl_client)\S*:(?!({MAIN_CLASSES})? is missing)": "vendors' helpers were in no manual",
    r"sdk\.connectors\.http_pool:": "it was in no manual, and only `HttpClient` uses it",
    r"sys/(generate-root|rekey)\S* \(without a token\)": "the listener opens these, as it always did",
    r":(Declaration|Directory|Metadata|Policy|Request|Rule|StoredPolicy) (lacks|takes)": "only the server creates these",
    r":PolicyStore\.write lacks|:Request\.(is_followed|prefetched|follows_handshake) ": "only the server can use these",
    r"core\.\w+:(TokenFields|ParametersWithGroups) takes": "two releases differ in the order; callers use keywords",
    r"contract:Response\b.*(is_absent|is_accepted|batch_failure_code|condition)": "no manual had them; see `status`",
}
"""Differences that break no documented use, with the reasons."""


def documented_modules(program: Path) -> list[str]:
    """Return the modules to which the manual of a release sends the authors of engines."""
    if files := sorted((program / "conclave" / "sdk").rglob("*.py")):
        return [".".join(file.relative_to(program).with_suffix("").parts).removesuffix(".__init__") for file in files]
    if not (program / "system").exists():
        return FIRST_MODULES
    paths = {name: program / name.replace(".", "/") for name in _moved.MODULES}
    return [name for name, path in paths.items() if path.is_dir() or path.with_suffix(".py").exists()]


def recorded(packed: Path, directory: Path) -> dict[str, Any]:
    unpacked(packed, directory)
    command = [sys.executable, interface.__file__, *documented_modules(directory / PROGRAM)]
    recording: dict[str, Any] = json.loads(
        subprocess.check_output(command, env={**os.environ, **program_of(directory)})
    )
    assert Path(recording["program"]).is_relative_to(directory)
    return recording


def broken_call(before: dict[str, Any], now: dict[str, Any] | None) -> str:
    """Return why a call that the old signature accepted may fail now; empty if none does."""
    if now is None or now["is_async"] != before["is_async"]:
        return "is another kind of object"
    old, new = ({name: (kind, required) for name, kind, required in each["parameters"]} for each in (before, now))
    old_order, new_order = ([name for name in each if "POSITIONAL" in each[name][0]] for each in (old, new))
    if lost := old.keys() - new.keys():
        return f"lacks the parameters {sorted(lost)}"
    if old_order != new_order[: len(old_order)]:
        return f"takes {new_order} instead of {old_order}"
    old_needs, new_needs = (
        {name for name, (kind, required) in each.items() if required and "VAR" not in kind} for each in (old, new)
    )
    return f"requires {sorted(new_needs - old_needs)}" if new_needs - old_needs else ""


def broken_name(name: str, before: dict[str, Any] | None) -> str:
    try:
        now = interface.signature(name)
    except (AttributeError, ImportError):
        return "is missing"
    return broken_call(before, now) if before else ""


@pytest.mark.parametrize("packed", packs(), ids=lambda path: path.name.partition(".")[0])
def test_the_routes_flags_keys_metrics_and_python_names_of_a_release_are_kept(packed, tmp_path):
    release = recorded(packed, tmp_path)

    lost = [f"{kind}: {name}" for kind, now in interface.NAMED.items() for name in sorted({*release[kind]} - {*now()})]
    lost += [f"{name} {fault}" for name, call in release["python"].items() if (fault := broken_name(name, call))]
    lost = [each for each in lost if not re.search("|".join(EXEMPT), each)]

    assert all(release.values())
    assert not lost, "\n".join(lost)


def value_names(values: dict[str, Any], prefix: str = "") -> set[str]:
    below = (value_names(value, f"{prefix}{key}.") for key, value in values.items() if isinstance(value, dict))
    return {prefix + key for key in values}.union(*below)


@pytest.mark.parametrize("packed", RELEASED_CHARTS, ids=lambda path: path.stem)
def test_the_chart_keeps_the_values_of_a_release_and_the_templates_that_they_call(packed):
    with tarfile.open(packed) as chart:
        released = chart.extractfile("conclave/values.yaml").read().decode()
    called = set(re.findall(r'include "([^"]+)"', released))

    names = value_names(yaml.safe_load((CHART / "values.yaml").read_text()))
    templates = "".join(file.read_text() for file in CHART.glob("templates/*.tpl"))

    assert value_names(yaml.safe_load(released)) - names == set()
    assert called
    assert called - set(re.findall(r'define "([^"]+)"', templates)) == set()
