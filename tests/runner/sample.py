"""The tests of which `make test` runs only a sample. The suite `slow` runs them completely.

Of each file below such a path in `tests/`, the sample has every Nth test, starting with the first. With 0, the file is not
imported. The longest path counts. The core's tests are never sampled.
"""

from tests.runner.core import TESTS

_EVERY = [
    # Real processes. A cluster of three, the tutorial and both external stores stay.
    (0, "e2e/ advisories/test_processes agent/test_page agent/test_with_openbao compat/test_bao"),
    (1, "e2e/processes/test_cluster.py e2e/processes/test_quickstart e2e/external_keys/test_one_node"),
    (3, "e2e/stores/test_each_storage"),
    (12, "e2e/processes/test_server.py e2e/acme/test_certificates e2e/importing/test_command"),
    (6, "advisories/ agent/auth/test_auto_auth agent/proxy/test_own_login agent/test_process client/test_origin"),
    (6, "cli/backup/ cli/run/ engines/database/test_mysql engines/database/test_postgresql workers/"),
    # Whole clusters in one process, often with a bucket.
    (0, "cluster/membership/test_authority_over_tls core/context/test_cache_agreement"),
    (0, "core/node/test_leadership_at_random simulator/test_determinism"),
    (12, "cli/test_kv_trees cli/test_replication simulator/ system/backup/ system/keys/ system/replication/"),
    (6, "cluster/external/ cluster/membership/test_renewal cluster/node/ cluster/test_replica storage/archive/"),
    (4, "core/node/"),
    # Every page, route or field.
    (0, "contract/test_growth round_trip/test_decisions"),
    (12, "api/ui/ round_trip/"),
    (6, "core/test_all_routes repo/test_docs"),
]
EVERY = {f"tests/{path}": step for step, paths in _EVERY for path in paths.split()} | dict.fromkeys(TESTS, 1)


def step_in(file):
    """Return N for the path of a file, from the repository's root."""
    return EVERY.get(max(filter(file.startswith, EVERY), key=len, default=""), 1)
