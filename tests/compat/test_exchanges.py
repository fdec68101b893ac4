"""Odd HTTP, byte for byte: a real server and this one read it alike, but for the differences that have a reason."""

import pytest

from tests.compat.exchanges import CORPUS, DIFFERENT, differences, started


@pytest.mark.long
def test_both_servers_read_each_request_in_the_same_way() -> None:
    with started("bao") as real, started("conclave") as own:
        assert not list(differences(real, own))


def test_each_reason_belongs_to_a_request() -> None:
    assert DIFFERENT.keys() <= CORPUS.keys()
