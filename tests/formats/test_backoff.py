"""The pauses between attempts."""

from conclave.formats.backoff import backoff_seconds


def test_pauses_double_up_to_the_longest():
    assert [backoff_seconds(failures, 1, 5, jitter=0) for failures in (1, 2, 3, 4, 10**6)] == [1, 2, 4, 5, 5]


def test_jitter_takes_at_most_a_quarter_off():
    pauses = [backoff_seconds(10, 1, 4) for _ in range(100)]

    assert 3 <= min(pauses) < max(pauses) <= 4
