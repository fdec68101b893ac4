"""No nonce is used twice, although they are drawn in blocks."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from textwrap import dedent
from types import SimpleNamespace

import pytest

from conclave.storage.barrier import nonces
from conclave.storage.barrier.keyring import NONCE_BYTES
from conclave.storage.barrier.nonces import BLOCK_NONCES, BLOCK_SECONDS, next_nonce
from tests.support.keyrings import drawn_from_os


@pytest.fixture
def clock(monkeypatch):
    """A clock that stands still, and no block yet."""
    clock = SimpleNamespace(seconds=1.0)
    monkeypatch.setattr(nonces, "monotonic", lambda: clock.seconds)
    monkeypatch.setattr(nonces, "_expiry_seconds", 0.0)
    return clock


@pytest.mark.usefixtures("clock")
def test_threads_never_get_the_same_nonce():
    count = 100 * BLOCK_NONCES
    with ThreadPoolExecutor(4) as pool:
        drawn = pool.map(lambda _: {next_nonce() for _ in range(count)}, range(4))

    different = set().union(*drawn)
    assert len(different) == 4 * count
    assert set(map(len, different)) == {NONCE_BYTES}


def test_a_block_is_not_used_after_it_expires(clock):
    next_nonce()
    in_a_snapshot = set(nonces._unused)
    assert next_nonce() in in_a_snapshot

    clock.seconds += BLOCK_SECONDS

    assert in_a_snapshot.isdisjoint(next_nonce() for _ in range(2 * BLOCK_NONCES))


@pytest.mark.own_process
def test_a_forked_process_has_other_nonces_than_its_parent():
    program = """
        import os
        from conclave.storage.barrier import nonces

        nonces.monotonic = lambda: 1.0
        nonces.next_nonce()
        if os.fork():
            os.wait()
        print(*(nonces.next_nonce().hex() for _ in range(nonces.BLOCK_NONCES)))
    """

    drawn = subprocess.check_output([sys.executable, "-c", dedent(program)], timeout=60).split()

    assert len(set(drawn)) == 2 * BLOCK_NONCES


@pytest.mark.usefixtures("clock")
def test_each_random_byte_of_the_os_goes_into_exactly_one_nonce():
    with drawn_from_os() as blocks:
        used = [next_nonce() for _ in range(2 * BLOCK_NONCES)]

    assert sorted(used) == sorted(block[at : at + 12] for block in blocks for at in range(0, len(block), 12))


def test_a_block_expires_after_a_millisecond_even_if_it_is_in_use(clock):
    with drawn_from_os() as blocks:
        for clock.seconds in (1.0, 1.0006, 1.0011):
            last = next_nonce()

    assert [last in block for block in blocks] == [False, True]
