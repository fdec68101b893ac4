"""Answers that only the leader's memory has: how many, how long, how large."""

from conclave.core.node.response_cache import ANSWER_BYTES_MAX, ANSWERS_MAX, KEPT_SECONDS, Unlogged
from tests.support.fakes import Clock


def test_an_answer_is_kept_for_a_while() -> None:
    clock = Clock()
    answers = Unlogged(clock.monotonic_seconds)
    answers.add(b"a", b"answer")

    clock.advance(KEPT_SECONDS - 1)
    early = answers.get(b"a")
    clock.advance(2)

    assert (early, answers.get(b"a")) == (b"answer", None)


def test_the_newest_answers_are_kept() -> None:
    answers = Unlogged(Clock().monotonic_seconds)

    for number in range(ANSWERS_MAX + 1):
        answers.add(number.to_bytes(4, "big"), b"answer")

    assert answers.get(bytes(4)) is None
    assert answers.get((1).to_bytes(4, "big")) == b"answer"
    assert answers.get(ANSWERS_MAX.to_bytes(4, "big")) == b"answer"


def test_a_long_answer_is_not_kept() -> None:
    answers = Unlogged(Clock().monotonic_seconds)

    answers.add(b"a", bytes(ANSWER_BYTES_MAX + 1))

    assert answers.get(b"a") is None
