"""Three real nodes on PostgreSQL, through the procedures of its guide."""

import re

import pytest

from tests.support.database_servers import PgBouncer, running
from tests.support.harness import Cluster, Node, started, wait_until
from tests.support.programs import program
from tests.support.stores.postgresql import LOGIN, PostgresStore, ReplicatedPostgres, connection_url, storage_block

pytestmark = pytest.mark.suite("stores")


@pytest.fixture(scope="module")
def server():
    with running(PostgresStore()) as store:
        yield store


def cluster_on(url, directory):
    return started(directory, storage=storage_block(url), is_forked=True)


def write(cluster, name):
    for node in cluster.nodes:
        wait_until(lambda node=node: cluster.write(node, name, value=name)[0] == 200, f"{node.name} writes")


def statuses(cluster, name):
    """Return how the nodes respond to a read, once they serve."""

    def status_of(node):
        status = node.request("GET", f"secret/data/{name}", token=cluster.token)[0]
        return status if status in (200, 404) else 0

    return {wait_until(lambda node=node: status_of(node), f"{node.name} reads") for node in cluster.nodes}


def check_the_way_on(cluster, url, *, by_command=False):
    """Check that all nodes have stopped, also a new one, and that they serve the older data after the guide's steps."""

    def lost_index(node):
        status, health = node.request("GET", "sys/health")
        found = re.search(r"gone back in time.*up to entry (\d+)", str(health))
        return status == 503 and found and found[1]

    (index,) = {wait_until(lambda node=node: lost_index(node), f"{node.name} stops") for node in cluster.nodes}
    for node in cluster.nodes:
        assert node.request("GET", "secret/data/kept", token=cluster.token)[0] == 503
        assert cluster.write(node, "other")[0] == 503
    cluster.stop()
    cluster.nodes[0].start()
    assert wait_until(lambda: lost_index(cluster.nodes[0]), "a new node stops") == index
    cluster.stop()

    if by_command:
        node = cluster.nodes[0]
        take_over = ("operator", "take-over")
        assert f"up to entry {index}" in node.run(*take_over).stderr
        assert "Success" in node.run(*take_over, "-yes").stdout
        assert "nothing to decide" in node.run(*take_over).stdout
    else:
        cluster.configure(storage=storage_block(url, f"accept_data_loss = {index}"))
    cluster.start_nodes()
    cluster.unseal(*cluster.nodes)

    write(cluster, "new")
    assert (statuses(cluster, "kept"), statuses(cluster, "lost")) == ({200}, {404})


def test_nodes_resume_on_a_promoted_synchronous_standby(tmp_path):
    with running(ReplicatedPostgres()) as pair, cluster_on(pair.url(), tmp_path) as cluster:
        write(cluster, "before")

        pair.primary.freeze()
        pair.promote()
        pair.primary.configure("synchronous_standby_names", "")

        write(cluster, "after")
        assert statuses(cluster, "before") == {200}


def test_nodes_stop_on_a_promoted_replica_that_was_behind(tmp_path):
    with running(ReplicatedPostgres(is_synchronous=False)) as pair, cluster_on(pair.url(), tmp_path) as cluster:
        write(cluster, "kept")
        position = pair.primary.execute("SELECT pg_current_wal_lsn()")
        wait_until(
            lambda: pair.standby.ask(f"SELECT pg_last_wal_replay_lsn() >= '{position}'") == "t", "it is replicated"
        )
        pair.standby.stop()
        write(cluster, "lost")

        pair.primary.crash()
        pair.standby.resume()
        pair.promote()

        check_the_way_on(cluster, pair.url())


def test_nodes_behind_a_pooler_stop_on_a_restored_backup(server, tmp_path):
    login = server.new_login()
    database = f"--dbname={connection_url(server.port, login=login)}"
    with running(PgBouncer(server, login)) as pooler:
        url = connection_url(pooler.port, login=login)
        with cluster_on(url, tmp_path) as cluster:
            write(cluster, "kept")
            server.run(program("pg_dump"), database, "--table=conclave_store", "--format=custom", "--file=dump")
            write(cluster, "lost")

            server.run(program("pg_restore"), "--clean", "--single-transaction", database, "dump")

            check_the_way_on(cluster, url, by_command=True)


@pytest.mark.parametrize(
    ("right", "wrong", "reason"),
    [
        (LOGIN[1], "hunter2", "the user or the password is wrong"),
        (LOGIN[1], "hunter/2", "must be percent-encoded"),
        ("sslmode=disable", "sslmode=require", "does not offer TLS"),
        ("ha_enabled", 'table = "missing"\nskip_create_table', "skip_create_table is set"),
    ],
)
def test_wrong_settings_end_a_starting_node_with_one_line(server, tmp_path, right, wrong, reason):
    node = Node(tmp_path, "a", storage=storage_block(connection_url(server.port)).replace(right, wrong))

    done = node.run("server")

    output = done.stdout + done.stderr
    assert done.returncode == 1
    assert re.fullmatch(f"Error starting the server: .*(store|storage).*{reason}.*", done.stderr.splitlines()[-1]), (
        output
    )
    assert not re.search(f"Traceback|hunter|{LOGIN[1]}", output)


def test_a_node_waits_for_the_database_of_its_variable_and_shows_no_password(server, tmp_path):
    cluster = Cluster(tmp_path, "a", storage='storage "postgresql" {}')
    (node,) = cluster.nodes
    node.more_environment |= {"VAULT_PG_CONNECTION_URL": server.new_url()}
    server.crash()
    try:
        node.start()
        status, health = node.request("GET", "sys/health")
        server.resume()
        wait_until(lambda: node.health() == 501, "the node finds an empty store")
        cluster.initialize()
        shown = node.request("GET", "sys/config/state/sanitized", token=cluster.token)
    finally:
        cluster.stop()

    assert (status, shown[0]) == (503, 200)
    assert "connection refused" in str(health)
    assert LOGIN[1] not in f"{health} {shown} {node.log.read_text()}"
