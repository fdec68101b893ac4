"""sys/storage/raft/members: what any node tells about the cluster."""

from conclave.cluster.replica import SnapshotStatus
from conclave.sdk.errors import PermissionDenied
from tests.support.fakes import data_of, on_loop, started_vault

MEMBERS = "sys/storage/raft/members"
SNAPSHOT = "sys/storage/raft/snapshot"


@on_loop
async def test_the_members_are_listed_only_for_a_token_with_the_right():
    async with started_vault() as fake:
        other = (await fake.write("auth/token/create", {"policies": ["default"]})).auth.client_token

        listed = data_of(await fake.read(MEMBERS))

        assert [member["node_id"] for member in listed["members"]] == [listed["node_id"]]
        assert isinstance(await fake.read(MEMBERS, token=other), PermissionDenied)
        assert isinstance(await fake.read(MEMBERS, token=""), PermissionDenied)


@on_loop
async def test_a_download_is_reported_only_when_it_is_complete():
    async with started_vault() as fake:
        (await fake.read(SNAPSHOT)).download.close()
        assert fake.replica.snapshots == SnapshotStatus()

        download = (await fake.read(SNAPSHOT)).download
        assert b"".join([piece async for piece in download])
        download.close()

        assert fake.replica.snapshots.downloaded_seconds > 0
