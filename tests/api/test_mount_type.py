"""The envelope names the type of the mount that served the request, as Vault's does."""

from typing import Any

import msgspec
import pytest

from conclave.api.protocol import envelope
from conclave.core.request.outcomes import Outcome
from conclave.sdk.engine import Operation, Response
from tests.clients import client
from tests.core.leases.test_secret_leases_failover import nodes
from tests.support.fakes import on_loop, request_for


def type_in(outcome: Outcome, **more: Any) -> Any:
    return msgspec.json.decode(envelope.respond(request_for(Operation.READ, "x", **more), outcome).body)["mount_type"]


@pytest.mark.parametrize(
    ("operation", "path", "expected"),
    [
        (Operation.READ, "secret/config", "kv"),
        (Operation.READ, "sys/mounts", "system"),
        (Operation.LIST, "sys/policies/acl", "system"),
        (Operation.READ, "sys/internal/counters/tokens", "system"),
        (Operation.UPDATE, "auth/token/create", "token"),
        (Operation.READ, "sys/replication/status", ""),
        (Operation.READ, "secret/wrong", ""),
    ],
)
def test_a_response_has_the_type_of_its_mount(operation: Operation, path: str, expected: str) -> None:
    with client() as vault:
        assert type_in(vault.ask(operation, path)) == expected


def test_a_wrapped_response_has_its_type_when_it_is_unwrapped() -> None:
    with client() as vault:
        wrapped = vault.read("secret/config", wrap_ttl_seconds=60)
        assert isinstance(wrapped, Response)
        assert wrapped.wrap_info is not None

        assert type_in(wrapped) == ""
        assert type_in(vault.write("sys/wrapping/unwrap", token=wrapped.wrap_info.token)) == "kv"


@on_loop
async def test_a_standby_passes_the_type_on() -> None:
    async with nodes() as pair:
        assert type_in(await pair.start()) == "kv"
        assert type_in(await pair.standby.read("outside/creds/app", token=pair.leader.root)) == "accounts"


def test_vault_proxy_is_given_no_reason_to_cache_a_secret() -> None:
    with client() as vault:
        assert type_in(vault.read("secret/config"), is_from_proxy=True) == ""
        assert type_in(vault.read("sys/mounts"), is_from_proxy=True) == "system"
