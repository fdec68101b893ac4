"""methods/jwt on three nodes: a login through a browser belongs to no node."""

import time

import pytest

from conclave.core.request.outcomes import Outcome
from conclave.sdk.engine import Operation, Response
from tests.clients import auth_of, rejection
from tests.core.node.test_three_vaults import Member, trio
from tests.support.fakes import data_of, on_real_loop
from tests.support.identity_provider import IdentityProvider
from tests.support.outside import outside_server


async def back(member: Member, query: dict[str, str]) -> Outcome:
    """Come back from the provider, to this node."""
    return await member.ask(Operation.READ, "auth/oidc/oidc/callback", token="", query=query)


@on_real_loop
async def test_one_node_ends_what_another_began_although_the_leader_has_changed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    idp = IdentityProvider(int(time.time()))
    with outside_server(idp.respond) as server:
        idp.address = server.address
        async with trio(monkeypatch) as cluster:
            config = {"oidc_discovery_url": idp.address, "oidc_client_id": "app", "oidc_client_secret": "app-secret"}
            role = {"user_claim": "email", "allowed_redirect_uris": "http://localhost/cb"}
            before, standby = cluster.leader, cluster.followers[0]
            for path, fields in {
                "sys/auth/oidc": {"type": "oidc"},
                "auth/oidc/config": config,
                "auth/oidc/role/web": role,
            }.items():
                assert isinstance(await cluster.write(standby, path, fields), Response)
            begin = {"role": "web", "redirect_uri": "http://localhost:8250/cb"}
            page = data_of(await standby.ask(Operation.UPDATE, "auth/oidc/oidc/auth_url", begin, token=""))["auth_url"]

            await cluster.write(before, "sys/step-down")
            await cluster.settle()
            query = idp.visit(page)

            assert cluster.leader is not before
            assert auth_of(await back(before, query))
            assert "Expired or missing OAuth state" in rejection(await back(cluster.leader, query))
