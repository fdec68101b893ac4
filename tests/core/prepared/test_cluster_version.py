"""A prepared write sees the cluster version that the leader would use, or it is not committed."""

import pytest

from conclave.cluster.features import PROTOCOL
from conclave.core.local_node import Event
from conclave.sdk import Context, Engine, Response, operation
from tests.support.fakes import data_of, on_loop, started_standby, started_vault
from tests.workers.harness import PREPARED, REDONE, started_worker

OLD = PROTOCOL - 1


class Versions(Engine):
    """Stores the cluster version. `seen` has that of each execution in this process."""

    type = "versions"
    preparable = frozenset({"write"})

    def __init__(self):
        self.seen = []

    @operation("note", update=True)
    def write(self, ctx: Context) -> Response:
        self.seen.append(ctx.cluster_version)
        ctx.storage.put("version", str(ctx.cluster_version).encode())
        return Response({"version": ctx.cluster_version})


@pytest.mark.parametrize("leaders", [OLD, PROTOCOL])
@pytest.mark.parametrize("standbys", [OLD, PROTOCOL])
@on_loop
async def test_the_leader_repeats_a_standbys_write_only_if_their_versions_differ(leaders, standbys):
    there, here = Versions(), Versions()
    async with (
        started_vault(engines={"versions": there}) as leader,
        started_standby(leader, engines={"versions": here}) as standby,
    ):
        await leader.mount("m/", "versions")
        await standby.write("m/note")  # From now on, the leader watches the cached areas.
        leader.replica.recorded_version, standby.replica.recorded_version = leaders, standbys
        there.seen, here.seen = [], []

        written = data_of(await standby.write("m/note"))

        assert (written["version"], here.seen) == (leaders, [standbys])
        assert there.seen == ([] if leaders == standbys else [leaders])


def test_a_worker_prepares_with_the_old_version_only_until_the_upgrade_is_finished():
    with started_worker({"versions": Versions()}) as worker:
        worker.main.write("sys/mounts/m", {"type": "versions"})
        worker.write("m/note")
        worker.fake.replica.recorded_version = OLD
        worker.call(lambda: worker.fake.vault.publish(Event.RULES_CHANGED))
        assert (data_of(worker.write("m/note"))["version"], worker.sent) == (OLD, PREPARED)
        worker.hold("m/note")

        worker.fake.replica.recorded_version = PROTOCOL

        assert (data_of(worker.finish())["version"], worker.sent) == (PROTOCOL, REDONE)
