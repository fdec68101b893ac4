"""What the compose files must say; `tests/e2e/compose/run` starts them."""

from pathlib import Path

import pytest
import yaml


@pytest.mark.parametrize("name", ["docker-compose.yml", "docker-compose.postgresql.yml"])
def test_one_service_builds_the_image_and_none_pulls_it(name):
    services = yaml.safe_load((Path(__file__).parents[2] / name).read_text())["services"]
    users = [service for service in services.values() if service["image"] == "conclave:local"]

    assert sum("build" in service for service in users) == 1
    assert {service["pull_policy"] for service in users} == {"never"}
