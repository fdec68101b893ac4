"""Answers that only the leader's memory has: how many, how long, how large."""

from conclave.core.node.forwarding import HOLD_SECONDS_MAX
from conclave.core.node.response_cache import KEPT_SECONDS, RESPONSE_BYTES_MAX, RESPONSES_MAX, ResponseCache
from tests.support.fakes import Clock


def test_a_response_is_kept_while_a_standby_may_ask_for_it() -> None:
    clock = Clock()
    responses = ResponseCache(clock.monotonic_seconds)
    responses.add(b"a", b"answer")

    clock.advance(HOLD_SECONDS_MAX)
    early = responses.get(b"a")
    clock.advance(KEPT_SECONDS - HOLD_SECONDS_MAX + 1)

    assert (early, responses.get(b"a")) == (b"answer", None)


def test_the_newest_answers_are_kept() -> None:
    responses = ResponseCache(Clock().monotonic_seconds)

    for number in range(RESPONSES_MAX + 1):
        responses.add(number.to_bytes(4, "big"), b"answer")

    assert responses.get(bytes(4)) is None
    assert responses.get((1).to_bytes(4, "big")) == b"answer"
    assert responses.get(RESPONSES_MAX.to_bytes(4, "big")) == b"answer"


def test_a_long_response_is_not_kept() -> None:
    responses = ResponseCache(Clock().monotonic_seconds)

    responses.add(b"a", bytes(RESPONSE_BYTES_MAX + 1))

    assert responses.get(b"a") is None


def test_a_response_of_the_greatest_length_is_kept_to_its_last_moment_beside_newer_ones() -> None:
    clock = Clock()
    responses = ResponseCache(clock.monotonic_seconds)
    responses.add(b"a", bytes(RESPONSE_BYTES_MAX))

    clock.advance(KEPT_SECONDS)
    responses.add(b"b", b"newer")

    assert [responses.get(each) for each in (b"a", b"b", b"c")] == [bytes(RESPONSE_BYTES_MAX), b"newer", None]


def test_only_expired_responses_leave_the_memory_with_the_next_one() -> None:
    clock = Clock()
    responses = ResponseCache(clock.monotonic_seconds)

    for name in (b"a", b"b", b"c"):
        responses.add(name, b"answer")
        clock.advance(0.6 * KEPT_SECONDS)

    assert list(responses._responses) == [b"b", b"c"]


def test_an_unknown_request_has_no_response_at_the_clocks_origin() -> None:
    assert ResponseCache(lambda: 0.0).get(b"a") is None
