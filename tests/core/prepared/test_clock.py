"""A standby's estimate of the leader's time."""

import pytest

from conclave.core.prepared.clock import corrected_shift_ns


@pytest.mark.parametrize(
    ("shift_ns", "leader_ns", "expected_ns"),
    [(0, 105, 0), (0, 100, 0), (0, 110, 0), (0, 99, -11), (0, 500, 0), (-50, 55, -50), (-50, 105, -5)],
)
def test_an_estimate_stays_while_it_is_possible_and_is_otherwise_the_earliest(shift_ns, leader_ns, expected_ns):
    assert corrected_shift_ns(shift_ns, sent_ns=100, leader_ns=leader_ns, received_ns=110) == expected_ns
