"""A running node's cache loses a record, on each store."""

import pytest

from conclave.core.background.comparison import OUTVOTED
from tests.e2e.stores.test_operations import block, new_block
from tests.support.harness import Cluster, wait_until
from tests.support.state_damage import plant_record, records_of

pytestmark = pytest.mark.suite("stores")
__all__ = ["block", "new_block"]

LARGE = {"v": "x" * 20_000}


def test_a_leader_whose_cache_differs_is_outvoted(tmp_path, block):
    with Cluster(tmp_path, storage=block, is_forked=True) as site:
        site.start(kv_version=1)
        site.insist(node := site.leader(), "POST", "secret/large", LARGE)
        (cache,) = (each for each in node.caches() if str(each) in node.log.read_text())
        state = next(cache.rglob("data.mdb")).parent
        (key,) = wait_until(lambda: [key for key, value in records_of(state).items() if len(value) > 20_000], "a flush")

        plant_record(state, key, None)

        wait_until(lambda: OUTVOTED in node.log.read_text(), "the node is outvoted", 120)
        assert [site.get(each, "secret/large") for each in site.nodes] == [LARGE] * 3
        assert [each for each in site.nodes if "the state is corrupt" in each.log.read_text()] == [node]
