"""What is written first after a crash in the middle of an installation."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec import structs

from conclave.cluster.membership.records import Identity, encode_identity
from conclave.cluster.raft import HardState
from conclave.cluster.replication.persistence import Reset, SaveIdentity
from conclave.cluster.replication.snapshot_install import install, recovery
from tests.storage.wal.test_file_log import no_free_descriptor
from tests.support.fakes import on_loop

IDENTITY = Identity(1, bytes(16), "a", "cluster", 7)
INSTALLING = structs.replace(IDENTITY, installing=(100, 5))


def test_without_an_intent_there_is_nothing_to_do() -> None:
    assert recovery(IDENTITY, (10, 1), (5, 0, 10)) is None


def test_an_old_state_in_its_place_means_that_nothing_had_happened() -> None:
    assert recovery(INSTALLING, (10, 1), (5, 7, 10)) == SaveIdentity(encode_identity(IDENTITY))


def test_a_replaced_state_needs_its_log_to_begin_behind_it() -> None:
    job = recovery(INSTALLING, (100, 5), (6, 7, 10))

    assert job == Reset(100, 5, (6, 7, 100), encode_identity(IDENTITY))


def test_a_term_that_was_heard_of_but_not_written_is_taken_from_the_snapshot_without_a_vote() -> None:
    job = recovery(INSTALLING, (100, 5), (4, 7, 10))

    assert job == Reset(100, 5, (5, 0, 100), encode_identity(IDENTITY))


@pytest.mark.own_process
@on_loop
async def test_the_swap_waits_for_free_descriptors() -> None:
    state, machine = Mock(has_readers=False), Mock(prepare_replacement=AsyncMock())
    parts = {
        "state": state,
        "machine": machine,
        "writer": Mock(submit=lambda _, done: done()),
        "close_readers": AsyncMock(),
    }
    task = asyncio.create_task(install(Mock(index=100, term=5), HardState(5, 0, 0), identity=IDENTITY, **parts))

    with no_free_descriptor():
        await asyncio.sleep(0)
    assert not state.install.called
    await task

    assert state.install.called
