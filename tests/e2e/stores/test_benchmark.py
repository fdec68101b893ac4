"""`bench.stores` writes a store's records itself; real nodes must serve them."""

import pytest

from bench.harness.clusters import ONE_WORKER
from bench.stores import new_nodes
from bench.stores.servers import STORES

pytestmark = pytest.mark.suite("stores")


@pytest.mark.parametrize("kind", STORES)
def test_new_nodes_serve_the_generated_checkpoint_and_log(kind, tmp_path):
    with STORES[kind]() as store:
        row = new_nodes.measure(ONE_WORKER, store, tmp_path, 3000)  # checks the secrets that they serve

    figures = dict(zip(new_nodes.HEADS, row, strict=True))
    assert figures["entries in the log"] > 300
    assert figures["store, MB"] > figures["state, MB"] > 0.9
