"""Each node imports what the mounts of all namespaces need, before their first requests."""

import asyncio
import gc
import weakref
from contextlib import asynccontextmanager

import pytest

from conclave.cluster.replica import NodeState
from conclave.engines.database import engine as database
from conclave.engines.totp.engine import Totp
from conclave.sdk import Operation
from conclave.sdk.registry import NotLoaded, load_modules
from conclave.testing.vault import FakeVault
from tests.support.fakes import data_of, on_real_loop
from tests.support.teams import SEAL

TEAM: tuple[str, dict[str, object]] = ("sys/namespaces/team", {})
SAFE = ("sys/namespaces/team", {"seal": SEAL})


def mount(path, kind):
    return f"{path}sys/mounts/{kind}", {"type": kind}


@asynccontextmanager
async def standby_after(*writes, later=()):
    """Yield a standby that was unsealed after some writes, and has then applied the later ones."""

    async def write(path, fields):
        outcome = await leader.ask(Operation.UPDATE, path, fields)
        assert not isinstance(outcome, Exception), outcome
        for share in data_of(outcome)["key_shares"][:2] if "seal" in fields else ():
            await write(f"{path}/unseal", {"key": share})

    leader, standby, log = FakeVault(), FakeVault(is_lazy=True), []
    leader.replica.log, standby.replica.node_state = log, NodeState.FOLLOWER
    standby.made = await leader.initialize()
    await leader.unseal()
    for batch in (writes, later):
        for each in batch:
            await write(*each)
        standby.replica.replay(log)
        log.clear()
        await standby.unseal()
        await standby.vault.rules.await_engines(None)
    try:
        yield standby
    finally:
        await leader.stop()
        await standby.stop()


@pytest.mark.parametrize("namespace", [TEAM, SAFE], ids=["open", "sealed"])
@pytest.mark.parametrize("is_new", [False, True], ids=["old", "new"])
@on_real_loop
async def test_a_standby_and_its_workers_get_an_engine_that_only_a_namespace_uses(namespace, is_new, caplog):
    writes = [namespace, mount("team/", "database"), mount("team/", "totp")]
    async with standby_after(*([] if is_new else writes), later=writes if is_new else ()) as standby:
        assert {"database", "totp"} <= standby.pipeline.engines.loaded.keys()
        assert (False, "totp") in standby.vault.rules.engine_ids
        assert "cannot serve" not in caplog.text


@on_real_loop
async def test_an_engine_that_fails_to_load_does_not_stop_the_others(monkeypatch, caplog):
    monkeypatch.setattr(Totp, "load_libraries", lambda *_: 1 / 0)
    async with standby_after(mount("", "totp"), TEAM, mount("team/", "ssh")) as standby:
        assert "ssh" in standby.pipeline.engines.loaded
        assert caplog.text.count("cannot serve a mount") == 1


@on_real_loop
async def test_a_missing_database_plugin_does_not_stop_the_others(monkeypatch):
    async def load_plugin(name):
        tried.append(name)
        raise NotLoaded(name)

    tried = []
    monkeypatch.setattr(database, "plugins_in", lambda _: ["first", "second"])
    monkeypatch.setattr(database, "load_plugin", load_plugin)

    await database.Database().load_libraries(None)

    assert tried == ["first", "second"]


@on_real_loop
async def test_a_seal_during_the_loading_leaves_no_reference_to_the_keys(monkeypatch):
    async def hang(*_):
        held = asyncio.Event()  # in a frame of the task, as the keys are
        started.set_result(weakref.ref(held))
        await held.wait()

    async with standby_after(TEAM, mount("team/", "totp")) as standby:
        started = asyncio.get_running_loop().create_future()
        monkeypatch.setattr(Totp, "load_libraries", hang)
        standby.restart_work("rules")
        reference = await started

        standby.end_work("rules")
        for _ in range(5):
            await asyncio.sleep(0)
        gc.collect()

        assert reference() is None


@on_real_loop
async def test_an_optional_library_that_is_not_installed_is_not_logged(caplog):
    await load_modules("not_installed_library.part")

    assert not caplog.records
