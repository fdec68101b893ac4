"""Workers and standbys have the cluster review a pod's token, and prepare its login or renewal."""

import asyncio
import threading
from contextlib import asynccontextmanager

import pytest

from conclave.core.prepared import prefetch
from conclave.sdk.engine import Operation
from conclave.sdk.errors import Sealed
from tests.clients import auth_of, rejection
from tests.core.prepared.test_standbys import FORWARDED, PREPARED, REDONE, pair
from tests.support.fakes import on_real_loop, request_for, until
from tests.support.identity_provider import OTHER_RSA
from tests.support.kubernetes_cluster import AUTHORITY, Cluster
from tests.support.outside import outside_server
from tests.workers import harness

MOUNT, CONFIG, ROLE, LOGIN = "sys/auth/k", "auth/k/config", "auth/k/role/app", "auth/k/login"
POD = {"role": "app", "jwt": Cluster().token()}


@pytest.fixture
def server(monkeypatch):
    monkeypatch.setattr(prefetch, "PERIOD_SECONDS", 600)
    monkeypatch.setattr(prefetch, "CALL_SECONDS_MAX", 60)
    cluster = Cluster()
    with outside_server(cluster.respond) as started:
        started.cluster = cluster
        yield started


def set_up(server, reviewer="reviewer"):
    return {
        MOUNT: {"type": "kubernetes"},
        CONFIG: {"kubernetes_host": server.address, "kubernetes_ca_cert": AUTHORITY, "token_reviewer_jwt": reviewer},
        ROLE: {"bound_service_account_names": "cart", "bound_service_account_namespaces": "shop"},
    }


@asynccontextmanager
async def configured(server):
    async with pair() as nodes:
        for write in set_up(server).items():
            await nodes.leader.write(*write)
        for _ in range(6):  # The first call is the leader's, and it starts to watch the cached areas.
            nodes.token = auth_of(await nodes.start(LOGIN, POD)).client_token
        server.asked.clear()
        yield nodes


@asynccontextmanager
async def during_review(nodes, server):
    arrived, release = threading.Event(), threading.Event()
    server.respond = lambda asked: arrived.set() or (release.wait(60) and server.cluster.respond(asked))
    login = nodes.start(LOGIN, POD)
    await asyncio.to_thread(arrived.wait, 60)
    yield login
    release.set()


@on_real_loop
async def test_a_standby_reviews_and_prepares_a_login_which_is_audited_once(server, tmp_path):
    async with configured(server) as nodes:
        await nodes.audit(tmp_path / "log")

        token = auth_of(await nodes.start(LOGIN, POD)).client_token

        assert (nodes.sent, len(server.asked)) == (PREPARED, 1)
        assert (await nodes.leader.read("auth/token/lookup-self", token=token)).data["meta"]["role"] == "app"
        assert harness.recorded(tmp_path / "log", LOGIN) == ["request", "response"]


def test_a_worker_reviews_and_prepares_a_login(server):
    with harness.started_worker() as worker:
        for write in set_up(server).items():
            worker.main.write(*write)
        for _ in range(6):
            auth_of(worker.write(LOGIN, POD))

        assert (worker.sent, len(server.asked)) == (harness.PREPARED, 6)


@on_real_loop
async def test_a_renewal_is_prepared_until_the_account_is_deleted(server):
    async with configured(server) as nodes:
        auth_of(await nodes.start("auth/token/renew-self", {}, token=nodes.token))
        assert nodes.sent == PREPARED

        server.cluster.uids.clear()

        assert "during renewal" in rejection(await nodes.start("auth/token/renew-self", {}, token=nodes.token))
        assert len(server.asked) == 2


@on_real_loop
async def test_neither_a_rejection_nor_a_conflict_repeats_the_review(server):
    async with configured(server) as nodes:
        forged = POD | {"jwt": server.cluster.token(key=OTHER_RSA)}
        assert "permission denied" in rejection(await nodes.start(LOGIN, forged))
        assert (nodes.sent, len(server.asked)) == (FORWARDED, 1)

        nodes.meanwhile = lambda: nodes.leader.write("sys/rotate")
        auth_of(await nodes.start(LOGIN, POD))
        assert (nodes.sent, len(server.asked)) == (REDONE, 2)


@pytest.mark.parametrize("path", [ROLE, CONFIG, "sys/remount"])
@on_real_loop
async def test_a_change_during_the_review_applies(server, path):
    changes = {
        ROLE: {
            "bound_service_account_namespaces": "",
            "bound_service_account_namespace_selector": "matchLabels: {a: b}",
        },
        CONFIG: set_up(server, reviewer="other")[CONFIG],
        "sys/remount": {"from": "auth/k", "to": "auth/other"},
    }
    async with configured(server) as nodes:
        async with during_review(nodes, server) as login:
            await nodes.leader.write(path, changes[path])

        assert rejection(await login).startswith(("PermissionDenied", "NotFound"))


@on_real_loop
async def test_a_standby_that_is_sealed_during_the_review_gives_no_token(server):
    async with configured(server) as nodes:
        async with during_review(nodes, server) as login:
            nodes.standby.vault.seal()

        assert isinstance(await login, Sealed)


@pytest.mark.parametrize(("other_id", "seconds"), [("other", 0), ("", 6)])
@on_real_loop
async def test_a_result_is_only_for_its_request_and_a_few_seconds(server, other_id, seconds):
    async with configured(server) as nodes:
        request = request_for(Operation.UPDATE, LOGIN, POD)
        auth_of(await nodes.standby.start(request))
        server.cluster.uids.clear()

        request.id = other_id or request.id
        nodes.leader.clock.advance(seconds)

        assert "permission denied" in rejection(await nodes.leader.start(request))


@on_real_loop
async def test_after_a_failed_call_the_leader_makes_the_calls(server):
    async with configured(server) as nodes:
        server.respond = lambda asked: (201, b"<html>") if len(server.asked) == 1 else server.cluster.respond(asked)

        for _ in range(5):
            auth_of(await nodes.start(LOGIN, POD))

        assert (nodes.sent, len(server.asked)) == (FORWARDED, 6)


@on_real_loop
async def test_the_first_call_after_an_idle_period_is_the_leaders(server, monkeypatch):
    monkeypatch.setattr(prefetch, "PERIOD_SECONDS", 0)
    async with configured(server) as nodes:
        await until(lambda: not nodes.standby.vault.writes._prefetcher._mounts)

        auth_of(await nodes.start(LOGIN, POD))

        assert nodes.sent == FORWARDED
