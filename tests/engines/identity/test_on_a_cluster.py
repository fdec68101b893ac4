"""Identity on three nodes with real consensus."""

import asyncio
from typing import Any

import pytest

from conclave.core.request.outcomes import Outcome
from conclave.sdk.engine import Operation, Response
from conclave.sdk.errors import PermissionDenied
from tests.clients import auth_of, rejection
from tests.core.node.test_three_vaults import Member, trio
from tests.engines.identity.company import ALICE, code_at, request_id
from tests.support.fakes import data_of, on_loop


async def login(member: Member, *codes: str) -> Outcome:
    headers = {"x-vault-mfa": list(codes)}
    return await member.ask(
        Operation.UPDATE, "auth/up/login/alice", {"password": "pw"}, token="", passed_headers=headers
    )


async def put(cluster: Any, path: str, **fields: Any) -> Any:
    outcome = await cluster.write(cluster.followers[0], path, fields)
    assert isinstance(outcome, Response), outcome
    return outcome.data and data_of(outcome)


@on_loop
async def test_a_group_change_applies_on_every_node_when_it_is_answered(monkeypatch: pytest.MonkeyPatch) -> None:
    async with trio(monkeypatch) as cluster:
        await put(cluster, "sys/auth/up", type="userpass")
        await put(cluster, "auth/up/users/alice", **ALICE)
        await put(cluster, "sys/policies/acl/reader", policy='path "sys/auth" { capabilities = ["read"] }')
        auth, nodes = auth_of(await login(cluster.leader)), [*cluster.followers, cluster.leader]
        inner = (await put(cluster, "identity/group/name/inner", member_entity_ids=auth.entity_id))["id"]
        await put(cluster, "identity/group/name/outer", member_group_ids=inner, policies="reader")
        links = [
            ("inner", "member_entity_ids", auth.entity_id),
            ("outer", "member_group_ids", inner),
            ("outer", "policies", "reader"),
        ]

        for writer in nodes:
            for group, field, value in links:
                for given, expected in (("", PermissionDenied), (value, Response)):
                    await cluster.write(writer, f"identity/group/name/{group}", {field: given})

                    reads = (node.ask(Operation.READ, "sys/auth", token=auth.client_token) for node in nodes)
                    assert [type(outcome) for outcome in await asyncio.gather(*reads)] == [expected] * 3


@on_loop
async def test_a_code_works_once_in_the_cluster_and_a_login_survives_its_leader(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with trio(monkeypatch) as cluster:
        await put(cluster, "sys/auth/up", type="userpass")
        await put(cluster, "auth/up/users/alice", **ALICE)
        before, alice = cluster.leader, auth_of(await login(cluster.leader)).entity_id
        method = (await put(cluster, "identity/mfa/method/totp", issuer="Corp", period="1h"))["method_id"]
        url = (await put(cluster, "identity/mfa/method/totp/admin-generate", method_id=method, entity_id=alice))["url"]
        await put(cluster, "identity/mfa/login-enforcement/all", mfa_method_ids=method, auth_method_types="userpass")
        used, fresh = (f"{method}:{code_at(url, before.vault.store.now_ns() + shift * 10**9)}" for shift in (0, 3600))
        begun = {"mfa_request_id": request_id(await login(cluster.followers[0]))}

        outcomes = await asyncio.gather(*(login(node, used) for node in [*cluster.followers, before] * 2))
        await cluster.write(before, "sys/step-down")
        await cluster.settle()

        assert sorted(type(outcome).__name__ for outcome in outcomes) == ["PermissionDenied"] * 5 + ["Response"]
        assert cluster.leader is not before
        assert "already used" in rejection(
            await cluster.write(before, "sys/mfa/validate", begun | {"mfa_payload": used})
        )
        assert auth_of(await cluster.write(before, "sys/mfa/validate", begun | {"mfa_payload": fresh})).client_token
