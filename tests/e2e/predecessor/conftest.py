import pytest

from tests.e2e.predecessor.release import CLIENTS, check_out, python_for


@pytest.fixture(scope="session")
def release(tmp_path_factory):
    return check_out(tmp_path_factory.mktemp("release"))


@pytest.fixture(scope="session")
def pythons(release, tmp_path_factory):
    return {client: python_for(release, client, tmp_path_factory.mktemp(client)) for client in CLIENTS}
