"""The status of `sys/health`, which load balancers go by."""

import pytest

from conclave.sdk.errors import InvalidRequest
from conclave.system.routes.health import status_of


@pytest.mark.parametrize(
    ("condition", "query", "status"),
    [
        ("active", {}, 200),
        ("standby", {}, 429),
        ("sealed", {}, 503),
        ("uninitialized", {}, 501),
        ("standby", {"standbyok": "true"}, 200),
        ("standby", {"standbyok": ""}, 200),
        ("standby", {"standbyok": "false"}, 429),
        ("standby", {"perfstandbyok": "true"}, 200),
        ("standby", {"perfstandbyok": "true", "standbycode": "277"}, 277),
        ("sealed", {"standbyok": "true"}, 503),
        ("sealed", {"sealedcode": "200"}, 200),
        ("uninitialized", {"uninitcode": "299"}, 299),
    ],
)
def test_health_has_the_code_that_the_query_wants(condition: str, query: dict[str, str], status: int) -> None:
    assert status_of(condition, query) == status


@pytest.mark.parametrize("code", ["abc", "100", "999"])
def test_a_code_that_is_no_final_status_is_rejected(code: str) -> None:
    with pytest.raises(InvalidRequest):
        status_of("active", {"activecode": code})


def test_every_condition_of_a_node_has_a_code() -> None:
    for condition in ("active", "standby", "sealed", "uninitialized", "removed", "unhealthy"):
        assert status_of(condition, {}) >= 200
