"""methods/kubernetes: the leader makes one TokenReview for a request from any process, and notices changes during it."""

import asyncio
import threading
from contextlib import asynccontextmanager

import pytest

from conclave.api.handler import outcome_of
from conclave.sdk.engine import Operation
from tests.clients import auth_of, rejection
from tests.support.fakes import data_of, on_real_loop, request_for, started_standby, started_vault, until
from tests.support.kubernetes_cluster import AUTHORITY, Cluster
from tests.support.outside import outside_server
from tests.workers.harness import Worker, recorded

MOUNT, CONFIG, ROLE, LOGIN = "sys/auth/k", "auth/k/config", "auth/k/role/app", "auth/k/login"
RENEW = "auth/token/renew-self"
POD = {"role": "app", "jwt": Cluster().token()}


@pytest.fixture
def server():
    cluster = Cluster()
    with outside_server(cluster.respond) as started:
        started.cluster = cluster
        yield started


def config_of(server, reviewer="reviewer"):
    return {"kubernetes_host": server.address, "kubernetes_ca_cert": AUTHORITY, "token_reviewer_jwt": reviewer}


@asynccontextmanager
async def configured(server, way):
    """Yield the leader, and a function that sends a write on that way to it."""
    async with started_vault() as leader, started_standby(leader) as standby:
        handler = {"leader": leader.vault, "worker": Worker(leader).serving, "standby": standby.vault}[way]
        role = {"bound_service_account_names": "cart", "bound_service_account_namespaces": "shop"}
        for path, fields in ((MOUNT, {"type": "kubernetes"}), (CONFIG, config_of(server)), (ROLE, role)):
            data_of(await leader.write(path, fields))

        def send(path, fields=None, token=""):
            return asyncio.ensure_future(outcome_of(handler, request_for(Operation.UPDATE, path, fields, token=token)))

        yield leader, send


@asynccontextmanager
async def during_review(server, start):
    """Start a request, and yield its future while the cluster holds back its review."""
    count, release = len(server.asked), threading.Event()
    server.respond = lambda asked: release.wait(60) and server.cluster.respond(asked)
    outcome = start()
    try:
        await until(lambda: len(server.asked) > count)
        yield outcome
    finally:
        release.set()


@pytest.mark.parametrize("way", ["worker", "standby"])
@on_real_loop
async def test_a_login_and_a_renewal_have_one_review_and_one_pair_of_records_each(server, way, tmp_path):
    async with configured(server, way) as (leader, send):
        await leader.write("sys/audit/file", {"type": "file", "options": {"file_path": str(tmp_path / "log")}})

        token = auth_of(await send(LOGIN, POD)).client_token
        assert len(server.asked) == 1
        assert auth_of(await send(RENEW, token=token)).metadata["role"] == "app"
        assert len(server.asked) == 2

        assert [recorded(tmp_path / "log", each) for each in (LOGIN, RENEW)] == [["request", "response"]] * 2


@pytest.mark.parametrize("way", ["worker", "standby"])
@on_real_loop
async def test_a_deleted_account_is_rejected_after_one_review(server, way):
    async with configured(server, way) as (_, send):
        token = auth_of(await send(LOGIN, POD)).client_token

        server.cluster.uids.clear()

        assert "permission denied" in rejection(await send(LOGIN, POD))
        assert "during renewal" in rejection(await send(RENEW, token=token))
        assert len(server.asked) == 3


@pytest.mark.parametrize("way", ["leader", "standby"])
@pytest.mark.parametrize("path", [ROLE, CONFIG, "sys/remount", MOUNT])
@on_real_loop
async def test_a_login_gets_no_token_after_a_change_during_its_review(server, way, path):
    changes = {
        ROLE: {"bound_service_account_names": "mail"},
        CONFIG: config_of(server, reviewer="other"),
        "sys/remount": {"from": "auth/k", "to": "auth/other"},
    }
    async with configured(server, way) as (leader, send):
        async with during_review(server, lambda: send(LOGIN, POD)) as login:
            data_of(await (leader.delete(path) if path == MOUNT else leader.write(path, changes[path])))

        errors = "Unavailable: the role or" if path in (ROLE, CONFIG) else ("NotFound", "PermissionDenied")
        assert rejection(await login).startswith(errors)
        assert len(data_of(await leader.list("auth/token/accessors"))["keys"]) == 1


@pytest.mark.parametrize("path", ["auth/token/revoke", "sys/remount"])
@on_real_loop
async def test_a_token_that_ends_during_the_review_of_its_renewal_stays_invalid(server, path):
    async with configured(server, "standby") as (leader, send):
        token = auth_of(await send(LOGIN, POD)).client_token

        async with during_review(server, lambda: send(RENEW, token=token)) as renewal:
            data_of(await leader.write(path, {"token": token, "from": "auth/k", "to": "auth/other"}))

        assert rejection(await renewal)
        assert rejection(await leader.read("auth/token/lookup-self", token=token))
