"""A goal is judged against the faster peer, and the default against one worker."""

import msgspec

from bench.comparisons.goals import misses
from bench.reporting.requests_page import comparisons
from bench.suite.operations import Measured
from tests.bench.results import OPERATIONS, operation


def missed(ratio_min, one_worker_rate):
    measured = [*OPERATIONS, operation("conclave, one worker", one_worker_rate, 80)]
    (compared,) = comparisons(msgspec.convert(measured, list[Measured]))
    return list(misses(compared, ratio_min))


def test_a_ratio_that_reaches_its_goal_passes():
    assert missed(8, one_worker_rate=6000) == []


def test_a_ratio_that_only_the_slower_peer_would_allow_is_missed():
    assert missed(9, one_worker_rate=6000) == ["kv-v2 read: 8.00 times the rate of openbao; the goal is 9"]


def test_one_worker_may_be_faster_within_the_spread_of_the_rounds():
    assert missed(8, one_worker_rate=8700) == []


def test_a_default_that_is_slower_beyond_the_noise_is_missed():
    assert missed(8, one_worker_rate=10_000) == ["kv-v2 read: the default reaches only 80% of the rate of one worker"]
