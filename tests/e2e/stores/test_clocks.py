"""Wrong wall clocks on PostgreSQL, where sealed nodes have no connections to each other."""

import pytest

from tests.e2e.processes import test_clocks
from tests.e2e.stores.deployment import with_storage
from tests.support.stores.postgresql import PostgresStore, storage_block

pytestmark = pytest.mark.suite("stores")


class StoreSite(test_clocks.Site):
    def _gather(self):
        for node in self.nodes[1:]:
            self.unseal(node)


@pytest.fixture(scope="module")
def store():
    server = PostgresStore()
    yield server
    server.remove()


@pytest.fixture
def site(tmp_path, store):
    made, block = StoreSite(tmp_path), storage_block(store.new_url())
    for node in made.nodes:
        node.config.write_text(with_storage(node.config.read_text(), block))
        node.more_environment = {**node.more_environment, "TMPDIR": str(tmp_path)}
    yield made
    made.stop()


test_jump = test_clocks.test_a_leader_whose_clock_jumps_hands_over_serves_rightly_and_resumes
test_start = test_clocks.test_the_first_unsealed_node_does_not_spread_its_wrong_clock
test_way_back = test_clocks.test_there_is_a_way_back_after_all_clocks_were_ahead
