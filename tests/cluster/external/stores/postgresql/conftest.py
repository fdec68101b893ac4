import os

import pytest

from tests.support.stores.postgresql import PostgresStore


@pytest.fixture(scope="session")
def server():
    started = PostgresStore()
    yield started
    started.remove()


@pytest.fixture
def login(server):
    return server.new_login()


@pytest.fixture(autouse=True)
def _without_own_settings(monkeypatch, tmp_path):
    """Keep a developer's variables and files of libpq away."""
    monkeypatch.setenv("HOME", str(tmp_path))
    for name in [name for name in os.environ if name.startswith("PG")]:
        monkeypatch.delenv(name)
