"""Settings that cannot work are rejected."""

from typing import Any

import pytest

from conclave.cluster.raft import NO_LIMIT, RaftConfig, ReadOnly


@pytest.mark.parametrize(
    ("settings", "complaint"),
    [
        ({"id": 0}, "id"),
        ({"heartbeat_ticks": 0}, "heartbeat_ticks"),
        ({"election_ticks": 2, "heartbeat_ticks": 2}, "election_ticks"),
        ({"read_lease_ticks": 0}, "read_lease_ticks"),
        ({"read_lease_ticks": 11}, "read_lease_ticks"),
        ({"max_inflight_messages": 0}, "max_inflight_messages"),
        ({"max_inflight_bytes": 1}, "max_inflight_bytes"),
        ({"read_only": ReadOnly.LEASE, "check_quorum": False}, "check_quorum"),
    ],
)
def test_settings_that_cannot_work_are_rejected(settings: dict[str, Any], complaint: str) -> None:
    with pytest.raises(ValueError, match=complaint):
        RaftConfig(**{"id": 1, "election_ticks": 10, "heartbeat_ticks": 1, **settings})


@pytest.mark.parametrize(
    "settings",
    [
        {"read_lease_ticks": 1},
        {"read_lease_ticks": 2},
        {"max_inflight_messages": 1},
        {"max_inflight_bytes": 5, "max_size_per_message": 5},
        {"max_inflight_bytes": 5, "max_size_per_message": NO_LIMIT},
        {"read_only": ReadOnly.LEASE},
        {"check_quorum": False},
    ],
)
def test_settings_at_the_edge_of_their_range_are_accepted(settings):
    RaftConfig(id=1, election_ticks=2, heartbeat_ticks=1, **settings)


def test_the_defaults_are_safe_and_bounded():
    config = RaftConfig(id=1, election_ticks=2, heartbeat_ticks=1)

    assert config.read_only is ReadOnly.SAFE
    assert all([config.pre_vote, config.check_quorum, config.step_down_on_removal, config.disable_proposal_forwarding])
    assert not any([config.disable_conf_change_validation, config.requests_votes_early, config.synchronous_storage])
    assert (config.max_size_per_message, config.max_inflight_messages) == (2**20, 64)
