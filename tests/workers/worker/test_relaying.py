"""A worker of a node with too few cores for preparing writes."""

import pytest

from conclave.sdk.engine import Operation
from conclave.workers.worker.serving import Serving
from tests.support.fakes import data_of
from tests.workers.harness import RELAYED, started_worker


@pytest.fixture
def worker():
    with started_worker() as started:
        started.call(
            lambda: setattr(started, "serving", Serving(started.local, started.channel, prepares_writes=False))
        )
        yield started


def test_a_repeated_write_is_relayed_without_a_look_at_the_state(worker):
    worker.write("secret/data/a", {"data": {}})
    worker.local.mirror.close()

    written = worker.write("secret/data/a", {"data": {}})

    assert (data_of(written)["version"], worker.sent, worker.local.mirror.is_open) == (2, RELAYED, False)


@pytest.mark.parametrize("wrap_ttl_seconds", [0, 60])
def test_a_read_stays_in_the_worker_after_its_path_has_written_once(worker, wrap_ttl_seconds):
    worker.main.write("sys/mounts/transit", {"type": "transit"})
    encrypt = Operation.UPDATE, "transit/encrypt/new", {"plaintext": "YQ=="}
    worker.ask(*encrypt, wrap_ttl_seconds=wrap_ttl_seconds)

    assert "ciphertext" in data_of(worker.ask(*encrypt))
    assert worker.sent == []
