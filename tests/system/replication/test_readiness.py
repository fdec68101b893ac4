"""The checks of a cluster before it changes its role."""

import socket

import pytest

from conclave.cluster.features import PROTOCOL
from conclave.core.audit.broker import AuditDevice, AuditTable
from conclave.core.state.view import AREA_AUDIT
from conclave.engines import DATABASES
from conclave.sdk.errors import InvalidRequest
from tests.support.fakes import on_loop, on_real_loop
from tests.support.replication import DR, sites

POSTGRESQL = "postgresql-database-plugin"


@on_loop
async def test_the_requirements_name_the_plugins_of_all_namespaces_and_connections(tmp_path):
    async with sites(tmp_path, 1) as (site,):
        await site.write("sys/namespaces/team")
        await site.write("team/sys/auth/people", {"type": "userpass"})
        await site.write("sys/mounts/db", {"type": "database"})
        connection = {
            "plugin_name": POSTGRESQL,
            "connection_url": "postgresql://db.invalid/a",
            "verify_connection": False,
        }
        await site.write("db/config/a", connection)

        found = await site.read(DR + "readiness")

        expected = ["auth/userpass", f"database/{POSTGRESQL}", "secret/database", "secret/kv-v2"]
        assert (found["requirements"]["plugins"], found["problems"]) == (expected, [])


@on_real_loop
async def test_a_declared_audit_device_needs_its_block(tmp_path):
    async with sites(tmp_path, 1) as (site,):
        view, options = site.fake.view(), {"file_path": str(tmp_path / "log")}
        AuditTable(view.area(AREA_AUDIT)).put(AuditDevice("main/", "file", "", options, bytes(32), is_declared=True))
        await site.fake.commit(view)

        without = await site.read(DR + "readiness")
        site.fake.node.provided.sanitized_config = {"audit": [{"path": "main", "type": "file", "options": options}]}

        assert without["requirements"]["audit_blocks"] == ["main/"]
        assert "a promotion would remove that device" in without["problems"][0]
        assert (await site.read(DR + "readiness"))["problems"] == []


@pytest.mark.parametrize(
    ("needed", "problem"),
    [
        ({"cluster_version": PROTOCOL + 1}, "upgrade all nodes"),
        ({"plugins": ["secret/userpass"]}, 'the active node does not have the plugin "userpass"'),
        ({"plugins": ["auth/"]}, "does not have the plugin"),
        ({"plugins": ["database/other"]}, 'does not have the database plugin "other"'),
        ({"plugins": [f"database/{POSTGRESQL}"]}, "with the extra 'postgresql'"),
    ],
)
@on_loop
async def test_an_unmet_requirement_is_a_problem(tmp_path, monkeypatch, needed, problem):
    async with sites(tmp_path, 1) as (site,):
        monkeypatch.setattr(DATABASES[POSTGRESQL], "library", ("missing_driver", "postgresql"))

        (found,) = (await site.dr("readiness", **needed))["problems"]

        assert problem in found


@pytest.mark.parametrize(("name", "count"), [("file", 0), ("new/log", 0), ("file/log", 1), (".", 1)])
@on_loop
async def test_an_audit_log_is_checked_without_creating_it(tmp_path, name, count):
    async with sites(tmp_path, 1) as (site,):
        (tmp_path / "file").touch()

        found = await site.dr("readiness", audit_files=["stdout", str(tmp_path / name)])

        assert len(found["problems"]) == count
        assert not (tmp_path / "new").exists()


@on_loop
async def test_paused_jobs_are_a_problem(tmp_path):
    async with sites(tmp_path, 1) as (site,):
        site.fake.vault.jobs.is_paused = True

        assert "pause_jobs" in (await site.read(DR + "readiness"))["problems"][0]


@on_loop
async def test_an_audit_socket_is_tried_without_a_record(tmp_path):
    async with sites(tmp_path, 1) as (site,):
        with socket.socket() as collector:
            collector.bind(("127.0.0.1", 0))
            options = {"address": f"127.0.0.1:{collector.getsockname()[1]}"}
            site.fake.node.provided.sanitized_config = {
                "audit": [{"path": "main", "type": "socket", "options": options}]
            }

            assert "'main/' fails" in (await site.read(DR + "readiness"))["problems"][0]
            collector.listen()
            assert (await site.read(DR + "readiness"))["problems"] == []
            with collector.accept()[0] as connection:
                assert connection.recv(1) == b""


@pytest.mark.parametrize("needed", [{"plugins": ["kv"]}, {"plugins": ["auth/a"] * 1025}, {"audit_files": ["a"] * 17}])
@on_loop
async def test_invalid_requirements_are_rejected(tmp_path, needed):
    async with sites(tmp_path, 1) as (site,):
        with pytest.raises(InvalidRequest, match="plugins"):
            await site.dr("readiness", **needed)
