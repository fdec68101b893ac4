"""Single operations are shown beside the faster peer."""

import msgspec

from bench.reporting import peers
from bench.suite.operations import Measured
from tests.bench.results import OPERATIONS, operation


def shown(table, operations):
    return table(peers.comparisons(msgspec.convert(operations, list[Measured]))).as_markdown()


def test_the_ratio_is_to_the_faster_peer():
    faster_vault = [operation("conclave", 8000, 100), operation("vault", 2000, 500), operation("openbao", 1000, 900)]

    assert "| kv-v2 read | 8,000 | 500 | 1,000 | 8.0 | 10% |" in shown(peers.rates, OPERATIONS)
    assert "| kv-v2 read | 8,000 | 2,000 | 1,000 | 4.0 | 10% |" in shown(peers.rates, faster_vault)


def test_each_nodes_cpu_is_shown_beside_the_faster_peers():
    assert "| 9.0 / 9.0 | 100 / 900 | 70 / 630 | 20 / 180 | 10 / 90 | 8 / 8 |" in shown(peers.costs, OPERATIONS)


def test_one_worker_has_a_column():
    assert "| 8.0 | 10% | 6,000 |" in shown(peers.rates, [*OPERATIONS, operation("conclave, one worker", 6000, 80)])


def test_a_cost_that_was_not_measured_is_left_out():
    unmeasured = {"cpu_microseconds": None, "node_cpu_microseconds": [], "written_bytes": 1.0}

    assert "| kv-v2 read | 1.0 / 1.0 | 9.0 / 9.0 |\n" in shown(peers.costs, [each | unmeasured for each in OPERATIONS])
