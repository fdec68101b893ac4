import pytest

from conclave.sdk.connectors import retries
from tests.clients import client
from tests.engines.aws.world import World
from tests.support.providers.moto import moto_server


@pytest.fixture(scope="session")
def moto():
    with moto_server() as server:
        yield server


@pytest.fixture
def world(moto, request, monkeypatch):
    request.getfixturevalue("loopback_only")
    monkeypatch.setattr(retries, "FIRST_PAUSE_SECONDS", 0)
    with client() as vault:
        yield World(vault, moto.reset())
