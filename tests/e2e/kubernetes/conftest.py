from collections.abc import Iterator

import pytest

from tests.e2e.kubernetes.control_plane import ControlPlane
from tests.e2e.kubernetes.releases import Release
from tests.e2e.kubernetes.vaults import Vault, started_vault


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    plane = ControlPlane(tmp_path_factory.mktemp("cluster"))
    with plane.started():
        yield plane


@pytest.fixture
def release(cluster: ControlPlane) -> Iterator[Release]:
    """A release that is not installed yet."""
    release = Release(cluster)
    yield release
    release.uninstall()


@pytest.fixture(scope="module")
def vault(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Vault]:
    with started_vault(tmp_path_factory.mktemp("vault")) as started:
        yield started
