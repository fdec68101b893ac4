"""What one listener serves less, and sends more."""

from collections.abc import Callable

import pytest

from conclave.api.protocol.custom_headers import headers_by_status
from conclave.api.restrictions import Rules, restricted
from conclave.core.request.outcomes import Outcome
from conclave.sdk.engine import Operation, Request, Response
from conclave.sdk.errors import NotFound, PermissionDenied


class Vault:
    """Answers everything."""

    def handle(self, request: Request, done: Callable[[Outcome], None], /) -> None:
        done(Response({"path": request.path}))


def outcome(rules: Rules, path: str) -> Outcome:
    outcomes: list[Outcome] = []
    request = Request(id="", operation=Operation.READ, path=path, token="", remote_address="")
    restricted(Vault(), rules).handle(request, outcomes.append)
    return outcomes[0]


@pytest.mark.parametrize(
    ("rules", "path", "rejection"),
    [
        (Rules(disallows_metrics=True), "sys/metrics", PermissionDenied),
        (Rules(metrics_only=True), "sys/health", NotFound),
        (Rules(hides_replication_status=True), "sys/replication/dr/status", NotFound),
        (Rules(hides_replication_status=True), "team/sys/replication/status", NotFound),
        (Rules(closed_prefixes=("sys/rekey/",)), "sys/rekey/init", PermissionDenied),
    ],
)
def test_a_listener_rejects_what_it_does_not_serve(rules: Rules, path: str, rejection: type[Exception]) -> None:
    assert isinstance(outcome(rules, path), rejection)


@pytest.mark.parametrize(
    ("rules", "path"),
    [
        (Rules(disallows_metrics=True), "secret/sys/metrics"),
        (Rules(metrics_only=True), "sys/metrics"),
        (Rules(closed_prefixes=("sys/rekey/",)), "sys/health"),
    ],
)
def test_everything_else_reaches_the_vault(rules: Rules, path: str) -> None:
    assert isinstance(outcome(rules, path), Response)


def test_a_listener_without_rules_has_nothing_in_front_of_the_vault() -> None:
    vault = Vault()

    assert restricted(vault, Rules()) is vault


def test_the_most_specific_header_of_a_status_is_sent() -> None:
    headers_of = headers_by_status(
        {"default": {"x-a": "1", "x-b": "1"}, "4xx": {"x-a": "4"}, "404": {"x-a": "404", "X-C": "ü"}}
    )

    assert dict(headers_of(200)) == {b"x-a": b"1", b"x-b": b"1"}
    assert dict(headers_of(403)) == {b"x-a": b"4", b"x-b": b"1"}
    assert dict(headers_of(404)) == {b"x-a": b"404", b"x-b": b"1", b"x-c": b"\xfc"}
