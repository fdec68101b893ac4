import pytest

from tests.e2e.importing.moves import PRODUCTS, started_move


@pytest.fixture(scope="module", params=PRODUCTS)
def move(request, tmp_path_factory):
    """An empty source and target, shared by the tests of a file."""
    with started_move(tmp_path_factory.mktemp("move"), request.param) as started:
        yield started
