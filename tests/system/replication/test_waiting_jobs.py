"""A primary without its bucket leaves no credential valid in silence."""

import contextlib
from functools import partial

import pytest

from conclave.api.protocol.envelope import respond
from conclave.core.node.role_gate import CUT_OFF
from conclave.methods.cert import revocation_lists
from conclave.sdk.engine import Operation
from conclave.sdk.errors import Unavailable
from tests.support.fakes import on_loop, request_for
from tests.system.replication.test_ownership import (
    CUT_OFF_SECONDS,
    _usual_pauses,  # noqa: F401  (a fixture)
    run_for,
    start,
    stop,
    with_account,
)
from tests.system.replication.test_primary import outage


@contextlib.asynccontextmanager
async def without_bucket(tmp_path, *, is_in_doubt=False):
    async with with_account(tmp_path) as (site, other, database):
        await stop(other)
        with outage(site):
            if is_in_doubt:
                await stop(site)
                await start(site)
            await run_for(site, CUT_OFF_SECONDS + 1)
            yield site, database


@on_loop
async def test_each_revocation_that_leaves_an_account_says_so_with_its_usual_status(tmp_path):
    async with without_bucket(tmp_path) as (site, database):
        write = site.fake.write
        token = (await write("auth/token/create", {})).auth.client_token
        lease_id = (await write("accounts/creds", {}, token=token)).lease.lease_id

        outcomes = [
            await write("auth/token/revoke", {"token": token}),
            await write("sys/leases/revoke", {"lease_id": lease_id, "sync": False}),
            await write("sys/leases/revoke-prefix/accounts", {"sync": False}),
            await write("sys/remount", {"from": "accounts", "to": "moved"}),
            await site.fake.delete("sys/mounts/moved"),
        ]
        await run_for(site, 3)

        assert len(database) == 2
        responses = list(map(partial(respond, request_for(Operation.UPDATE, "any")), outcomes))
        assert [it.status for it in responses] == [204, 202, 202, 200, 204]
        assert [CUT_OFF in f"{it.headers}{it.body}" for it in responses] == [True] * 5
        await site.write("sys/leases/revoke-prefix/accounts", {"sync": True})
        assert not database


@on_loop
async def test_a_primary_in_doubt_forgets_no_account_without_an_attempt(tmp_path):
    async with without_bucket(tmp_path, is_in_doubt=True) as (site, _):
        with pytest.raises(Unavailable, match="has not read its archive"):
            await site.write("sys/leases/revoke-force/accounts")


@pytest.mark.parametrize("is_in_doubt", [False, True])
@on_loop
async def test_revocation_lists_are_still_fetched(tmp_path, monkeypatch, is_in_doubt):
    serials = iter([" 1 ", " 1 2 "])

    async def fetched(_ctx, url, **_):
        return revocation_lists.RevocationList(next(serials), url, 0, 0)

    monkeypatch.setattr(revocation_lists, "_fetched", fetched)
    async with without_bucket(tmp_path, is_in_doubt=is_in_doubt) as (site, _):
        await site.write("sys/auth/cert", {"type": "cert"})
        await site.write("auth/cert/crls/root", {"url": "http://ca.invalid/crl"})

        await run_for(site, revocation_lists.REFRESH_SECONDS_MIN + 5)

        assert "2" in (await site.read("auth/cert/crls/root"))["serials"]
