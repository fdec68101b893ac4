"""A ratio is judged by the median of its rounds."""

from bench.observing.rounds import Ratio


def test_drift_and_outliers_do_not_move_the_ratio():
    baseline = [1000.0 * (1 + number) for number in range(20)]
    judged = [rate * 0.5 for rate in baseline[:-2]] + [1.0, 1e9]

    ratio = Ratio("writes", baseline, judged)

    assert (ratio.median, ratio.interval) == (0.5, (0.5, 0.5))
