"""For every auth method: a provider that hangs, is down or sends nonsense admits nobody, and is reported."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from conclave.sdk.auth import provider_health
from conclave.sdk.engine import Response
from conclave.sdk.errors import InvalidRequest, PermissionDenied, Unavailable
from tests.clients import auth_of, client
from tests.support.certificates import CA, issue
from tests.support.fakes import FakeVault, data_of, on_real_loop, started_vault
from tests.support.identity_provider import IdentityProvider
from tests.support.kubernetes_cluster import Cluster
from tests.support.provider_reports import unhealthy
from tests.support.radius_server import radius_server
from tests.support.slapd import listening

ROOT = issue("CN=Root", None, CA)
PASSWORD = "the-users-password"
BACK = "http://localhost:8250/oidc/callback"
LOGINS = {
    "cert": ("login", {}),
    "github": ("login", {"token": PASSWORD}),
    "jwt": ("login", {"role": "app", "jwt": IdentityProvider().token()}),
    "kubernetes": ("login", {"role": "app", "jwt": Cluster().token()}),
    "ldap": ("login/alice", {"password": PASSWORD}),
    "oidc": ("oidc/auth_url", {"role": "app", "redirect_uri": BACK}),
    "okta": ("login/alice", {"password": PASSWORD}),
    "radius": ("login/alice", {"password": PASSWORD}),
}


async def enable(vault: FakeVault, method: str, port: int) -> None:
    address, unchecked = f"http://127.0.0.1:{port}", {"skip_jwks_validation": True}
    records: dict[str, dict[str, Any]] = {
        "cert": {"certs/app": {"certificate": ROOT.pem, "ocsp_enabled": True, "ocsp_servers_override": address}},
        "github": {"config": {"organization": "acme", "organization_id": 1, "base_url": address}},
        "jwt": {
            "config": {"jwks_url": address, **unchecked},
            "role/app": {"role_type": "jwt", "user_claim": "sub", "bound_audiences": "app"},
        },
        "kubernetes": {
            "config": {"kubernetes_host": address, "kubernetes_ca_cert": ROOT.pem, "token_reviewer_jwt": "reviewer"},
            "role/app": {"bound_service_account_names": "*", "bound_service_account_namespaces": "*"},
        },
        "ldap": {"config": {"url": f"ldap://127.0.0.1:{port}"}},
        "oidc": {
            "config": {"oidc_discovery_url": address, "oidc_client_id": "a", "oidc_client_secret": "b", **unchecked},
            "role/app": {"user_claim": "sub", "allowed_redirect_uris": BACK},
        },
        "okta": {"config": {"org_name": "acme", "base_url": address}},
        "radius": {"config": {"host": "127.0.0.1", "port": port, "secret": "shared"}},
    }
    await vault.write(f"sys/auth/{method}", {"type": method})
    for path, fields in records[method].items():
        assert isinstance(await vault.write(f"auth/{method}/{path}", fields), Response)


@asynccontextmanager
async def provider(method: str, fault: str) -> AsyncIterator[int]:
    """Yield the port of a provider with this fault."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while await reader.read(65_536):
            if fault == "nonsense":
                writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}")

    if fault == "down":
        with socket.socket(type=socket.SOCK_DGRAM if method == "radius" else socket.SOCK_STREAM) as reserved:
            reserved.bind(("127.0.0.1", 0))
            if method == "radius":
                reserved.connect(reserved.getsockname())  # The kernel then rejects datagrams of all other sockets.
            yield reserved.getsockname()[1]
    elif method == "radius":
        with radius_server() as server:
            server.respond = lambda request: [b"\2" + request[1:]] if fault == "nonsense" else []
            yield server.config["port"]
    else:
        async with listening(serve) as url:
            yield int(url.rpartition(":")[2])


@pytest.mark.parametrize("method", LOGINS)
@pytest.mark.parametrize("fault", ["hangs", "down", "nonsense"])
@on_real_loop
async def test_a_failing_provider_admits_nobody_and_is_reported_once(
    method: str, fault: str, call_seconds: Any, caplog: pytest.LogCaptureFixture
) -> None:
    call_seconds(0.5)
    path, fields = LOGINS[method]
    sender = {"token": "", "client_certificates": (issue("CN=web", ROOT).der,)}
    async with provider(method, fault) as port, started_vault() as vault:
        await enable(vault, method, port)

        logins = asyncio.gather(*(vault.write(f"auth/{method}/{path}", fields, **sender) for _ in range(3)))
        await asyncio.sleep(0)

        assert isinstance(await vault.read("sys/mounts"), Response)
        assert not logins.done()
        assert {type(outcome) for outcome in await logins} <= {InvalidRequest, PermissionDenied, Unavailable}
        assert data_of(await vault.read("sys/health"))["unhealthy_login_providers"] == [method.replace("oidc", "jwt")]
        assert vault.pipeline.metrics.provider_healthy.values == {f"auth/{method}/": 0}
        assert vault.pipeline.metrics.provider_failures.values[f"auth/{method}/"] > 0
    (warning,) = (vars(each) for each in caplog.records if each.message == "a login provider is unhealthy")
    assert f"127.0.0.1:{port}" in warning["reason"] or "unexpected body" in warning["reason"]
    assert PASSWORD not in str(warning)


def test_a_slow_provider_is_reported_until_it_recovers_or_its_mount_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    def report_after_a_login(slow_seconds: float) -> list[str]:
        monkeypatch.setattr(provider_health, "SLOW_SECONDS", slow_seconds)
        auth_of(vault.write("auth/radius/login/alice", {"password": "alice-0"}))
        return unhealthy(vault)

    with radius_server() as server, client() as vault:
        vault.write("sys/auth/radius", {"type": "radius"})
        vault.write("auth/radius/config", server.config)

        assert [report_after_a_login(seconds) for seconds in (0, 60, 0)] == [["radius"], [], ["radius"]]
        vault.delete("sys/auth/radius")
        vault.turn(50)
        assert unhealthy(vault) == []
