"""An API server with both plugins, while nodes fail and keys rotate. No request may fail, and /readyz stays 200."""

import base64
import json
import re
import signal
from collections.abc import Iterator

import grpc
import pytest

from conclave.kubernetes.plugins.kms import EncryptRequest
from conclave.kubernetes.plugins.signer import SignRequest
from tests.e2e.kubernetes.control_plane import ControlPlane
from tests.e2e.kubernetes.plugins import KMS_KEY, KMS_MOUNT, SIGNER_MOUNT, Plugin, started_kms, started_signer
from tests.e2e.kubernetes.traffic import ENCRYPT, SECRETS, Traffic
from tests.e2e.kubernetes.vaults import Vault

pytestmark = pytest.mark.suite("kubernetes")
KILLS, ROTATIONS_BEFORE = 10, (0, 3, 6)
MEMORY_BYTES_MAX = 64 << 20
"""What the manifests of `kubernetes setup` request for a plugin."""
BURST = 1000
"""Concurrent calls. An API server admits 600 requests by default, and those of administrators on top."""


@pytest.fixture(scope="module")
def plugins(vault: Vault) -> Iterator[dict[str, Plugin]]:
    with started_signer(vault, publish_period="2s") as signer, started_kms(vault) as kms:
        yield {"signer": signer, "kms": kms}


@pytest.fixture(scope="module")
def plane(plugins: dict[str, Plugin], tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    plane = ControlPlane(tmp_path_factory.mktemp("plane"))
    with plane.started(*(plugin.api_server_flag() for plugin in plugins.values())):
        yield plane


@pytest.fixture
def traffic(plane: ControlPlane, plugins: dict[str, Plugin]) -> Traffic:
    return Traffic(plane, plugins["kms"])


def key_version(plane: ControlPlane, secret: str) -> int:
    """Return the version of the transit key that protects a Secret in etcd."""
    return int(re.findall(rb"vault:v(\d+):", plane.stored(f"/registry/secrets/default/{secret}"))[0])


def wait_for_latest_keys(traffic: Traffic, vault: Vault, signing_keys: int) -> None:
    version = vault.call("GET", f"{KMS_MOUNT}/keys/{KMS_KEY}")["latest_version"]
    traffic.wait_until(lambda: len(traffic.tokens) == signing_keys, "the new key signs")
    traffic.wait_until(lambda: key_version(traffic.plane, traffic.secrets[-1]) == version, "the new key encrypts")


def test_ten_kills_of_the_leader_and_three_rotations_fail_no_request(plane, vault, plugins, traffic):
    with traffic.running():
        for kill in range(KILLS):
            if kill in ROTATIONS_BEFORE:
                wait_for_latest_keys(traffic, vault, ROTATIONS_BEFORE.index(kill) + 1)
                vault.call("PUT", f"{SIGNER_MOUNT}/rotate")
                vault.call("PUT", f"{KMS_MOUNT}/keys/{KMS_KEY}/rotate")
            leader = vault.leader()
            leader.end()
            traffic.wait_for_progress()
            vault.restart(leader)
        wait_for_latest_keys(traffic, vault, len(ROTATIONS_BEFORE) + 1)

    assert not traffic.failures
    assert traffic.token_ids <= {each["response"]["data"]["token_id"] for each in vault.audit_records('"token_id"')}
    plane.restart_api_server(*(plugin.api_server_flag() for plugin in plugins.values()))  # empties its caches
    assert all(plane.user_of(token) for token in traffic.tokens.values())
    items = json.loads(plane.request("GET", SECRETS)[1])["items"]
    assert set(traffic.secrets) <= {base64.b64decode(each["data"]["name"]).decode() for each in items}


def test_a_rolling_restart_fails_no_request(vault, traffic):
    with traffic.running():
        for node in [*vault.standbys(), vault.leader()]:
            node.end(signal.SIGTERM)
            node.start()
            traffic.wait_for_progress()  # beside a sealed node
            vault.unseal(node)
            vault.wait_whole()

    assert not traffic.failures


def test_a_frozen_node_fails_no_request(vault, traffic):
    with traffic.running():
        for node in [vault.leader(), *vault.nodes, *vault.nodes]:  # Twice, so that it hits the node of each plugin.
            node.send(signal.SIGSTOP)
            try:
                traffic.wait_for_progress()
            finally:
                node.send(signal.SIGCONT)
            vault.wait_whole()

    assert not traffic.failures


@pytest.mark.parametrize("kind", ["signer", "kms"])
def test_a_plugin_stays_within_its_memory_in_a_burst_of_calls(plane, plugins, kind):
    """The peak includes the tests above."""
    claims = plane.token("default", "default").split(".")[1]
    method, request = {
        "signer": ("/v1.ExternalJWTSigner/Sign", SignRequest(claims=claims)),
        "kms": (ENCRYPT, EncryptRequest(plaintext=bytes(32))),
    }[kind]

    with grpc.insecure_channel(f"unix://{plugins[kind].socket}") as channel:
        calls = [channel.unary_unary(method).future(request.SerializeToString(), timeout=60) for _ in range(BURST)]
        assert all(call.result() for call in calls)

    assert plugins[kind].get("/metrics")[0] == 200
    assert plugins[kind].peak_memory_bytes() <= MEMORY_BYTES_MAX
