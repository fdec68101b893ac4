"""Both pairs of client and server."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.agent.conftest import agents
from tests.e2e.vault.pairs import PROGRAMS, Pair, started_pair

__all__ = ["agents"]


@pytest.fixture(params=PROGRAMS)
def new(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Pair]:
    """Yield a pair whose server is not initialised."""
    with started_pair(request.param, tmp_path) as started:
        yield started


@pytest.fixture(scope="session", params=PROGRAMS)
def pair(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    """Yield a pair whose server is unsealed, with kv-v2 at secret/ and approle."""
    with started_pair(request.param, tmp_path_factory.mktemp("pair")) as started:
        started.initialize()
        started.run("secrets", "enable", "-path=secret", "kv-v2")
        started.run("auth", "enable", "approle")
        yield started
