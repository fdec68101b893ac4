"""Wrong wall clocks on PostgreSQL, where sealed nodes have no connections to each other."""

import pytest

from tests.e2e.processes import test_clocks
from tests.support.stores.postgresql import PostgresStore, storage_block

pytestmark = pytest.mark.suite("stores")


@pytest.fixture(scope="module")
def store():
    server = PostgresStore()
    yield server
    server.remove()


@pytest.fixture
def site(tmp_path, store):
    made = test_clocks.Site(tmp_path, storage_block(store.new_url()))
    yield made
    made.stop()


test_jump = test_clocks.test_a_leader_whose_clock_jumps_hands_over_serves_rightly_and_resumes
test_start = test_clocks.test_the_first_unsealed_node_does_not_spread_its_wrong_clock
test_way_back = test_clocks.test_there_is_a_way_back_after_all_clocks_were_ahead
