"""What is counted for each label and route, within bounds."""

import pytest

from conclave.storage.timings import Timing
from conclave.telemetry.metrics import SERIES_MAX, LabelledCounter, Metrics, Summary, ttl_label


def test_a_login_counts_for_its_route_and_among_all_logins() -> None:
    metrics = Metrics()

    metrics.routes.to("update", "auth/userpass/").observe(2.0)  # no login: a new user
    metrics.routes.to("update", "auth/userpass/", is_login=True).observe(2.0)
    metrics.routes.to("read", "secret/").observe(1.0)

    routes = {summary.name: summary.count for summary in metrics.routes}
    assert routes == {"route.update.auth-userpass-": 2, "route.read.secret-": 1}
    assert metrics.handle_login_request.count == 1


def test_a_route_that_was_not_taken_is_not_shown() -> None:
    metrics = Metrics()

    metrics.routes.to("read", "secret/")

    assert list(metrics.routes) == []


def test_beyond_the_bound_routes_and_labels_count_together() -> None:
    metrics, counter = Metrics(), LabelledCounter("x", "", "mount")
    for number in range(SERIES_MAX + 5):
        metrics.routes.to("read", f"m{number}/").observe(1.0)
        counter.add(f"m{number}/")

    assert {route.name: route.count for route in metrics.routes}["route.other"] == 5
    assert counter.values["other",] == 5


@pytest.mark.parametrize(
    ("seconds", "label"), [(0, "+Inf"), (1, "1m"), (60, "1m"), (61, "10m"), (2_592_000, "30d"), (2_592_001, "+Inf")]
)
def test_lifetimes_are_put_into_steps(seconds: int, label: str) -> None:
    assert ttl_label(seconds) == label


def test_a_followed_summary_has_the_numbers_of_what_it_follows() -> None:
    metrics, timing = Metrics(), Timing()
    metrics.barrier_get.follow(lambda: timing)
    timing.count = 4
    timing.took(0.002)

    (shown,) = [metric for metric in metrics if metric.name == "barrier.get"]

    assert isinstance(shown, Summary)
    assert (shown.count, shown.total, shown.latest()) == (4, 8.0, [2.0])
