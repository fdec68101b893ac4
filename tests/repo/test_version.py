"""The version that a server names to its clients: one that they can compare, with the program's own behind it."""

import re
from pathlib import Path

import pytest
import yaml

import conclave
from conclave.status.facts import release_of


def test_clients_find_a_release_of_the_api_and_behind_it_the_program_s_own_version() -> None:
    assert re.fullmatch(r"2\.\d+\.\d+\+conclave-\d+-\d+-\d+(-dev\d+)?", conclave.SERVED_VERSION)
    assert release_of(conclave.SERVED_VERSION) == conclave.__version__


def test_a_client_that_splits_the_version_at_its_dots_finds_three_numbers() -> None:
    *leading, last = conclave.SERVED_VERSION.split(".")

    assert [*leading, last.partition("+")[0]] == conclave.API_VERSION.split(".")


@pytest.mark.parametrize(
    ("reported", "release"),
    [
        ("2.7.2+conclave.0.3.0.dev0", "0.3.0.dev0"),
        ("2.7.2+conclave-0-6-0", "0.6.0"),
        ("2.1.0-rc1", "2.1.0-rc1"),
        ("", ""),
    ],
)
def test_the_status_names_the_release_of_an_earlier_node_and_of_another_server(reported: str, release: str) -> None:
    assert release_of(reported) == release


def test_terraform_does_not_take_the_version_for_an_enterprise_edition() -> None:
    assert "ent" not in conclave.SERVED_VERSION.partition("+")[2]


def test_the_chart_has_the_version_of_the_program() -> None:
    chart = yaml.safe_load((Path(__file__).parents[2] / "deploy/helm/conclave/Chart.yaml").read_text())

    assert chart["appVersion"] == chart["version"].replace("-dev", ".dev") == conclave.__version__
