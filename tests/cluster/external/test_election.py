"""When a node may claim leadership."""

import pytest
from msgspec import structs

from conclave.cluster.external.election import Election
from conclave.cluster.external.records import Head
from conclave.cluster.external.timing import StoreTiming

TIMING = StoreTiming(lease_seconds=1.0, silence_seconds=4.0)
OWN, OTHER = 1, 2
LED = Head("cluster", 1, b"").claimed_by(OTHER)


def observing(head):
    election = Election(OWN, TIMING)
    election.observe(head, 100.0)
    return election


def first_claim(election, head):
    return next((now / 2 for now in range(200, 300) if election.may_claim(head, now / 2)), None)


def test_a_silent_leader_is_replaced_after_the_silence():
    assert first_claim(observing(LED), LED) == 104.0


@pytest.mark.parametrize("head", [structs.replace(LED, is_led=False), LED.claimed_by(OWN)])
def test_a_resigned_term_and_an_own_one_need_no_wait(head):
    assert first_claim(observing(head), head) == 100.0


@pytest.mark.parametrize(("peer", "expected"), [(OTHER, 101.5), (3, 104.0)])
def test_only_a_broken_connection_to_the_leader_shortens_the_wait_to_the_lease(peer, expected):
    election = observing(LED)

    election.leader_lost(peer, 100.5)

    assert first_claim(election, LED) == expected


def test_a_write_of_a_suspected_leader_starts_the_wait_again():
    election, newer = observing(LED), structs.replace(LED, serial=1)
    election.leader_lost(OTHER, 100.0)

    election.observe(newer, 100.5)

    assert (first_claim(election, LED), first_claim(election, newer)) == (None, 101.5)


def test_the_same_head_does_not_start_the_wait_again():
    election = observing(LED)

    election.observe(LED, 103.0)

    assert first_claim(election, LED) == 104.0


def test_an_outage_of_the_store_does_not_count_as_silence():
    election = observing(LED)

    election.forget()
    election.observe(LED, 110.0)

    assert first_claim(election, LED) == 114.0


def test_a_shorter_pause_does_not_end_a_longer_one():
    election = observing(LED)

    election.hold_off(120.0)
    election.hold_off(105.0)

    assert first_claim(election, LED) == 120.0


def test_the_read_lease_ends_before_a_claim_even_if_clocks_differ_by_a_tenth():
    assert TIMING.read_lease_seconds * 1.1 <= TIMING.lease_seconds
