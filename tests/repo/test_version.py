"""The version that a server names to its clients: one that they can compare, with the program's own behind it."""

import re
from pathlib import Path

import yaml

import conclave


def test_clients_find_a_release_of_the_api_and_behind_it_the_program_s_own_version() -> None:
    assert re.fullmatch(r"2\.\d+\.\d+\+conclave\.\d+\.\d+\.\d+(\.dev\d+)?", conclave.SERVED_VERSION)
    assert conclave.SERVED_VERSION.endswith(f"+conclave.{conclave.__version__}")


def test_terraform_does_not_take_the_version_for_an_enterprise_edition() -> None:
    assert "ent" not in conclave.SERVED_VERSION.partition("+")[2]


def test_the_chart_has_the_version_of_the_program() -> None:
    chart = yaml.safe_load((Path(__file__).parents[2] / "deploy/helm/conclave/Chart.yaml").read_text())

    assert chart["appVersion"] == chart["version"].replace("-dev", ".dev") == conclave.__version__
