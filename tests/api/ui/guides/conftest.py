import pytest

from tests.clients import client
from tests.support.pages import signed_in


@pytest.fixture
def vault():
    with client() as started:
        yield started


@pytest.fixture
def root(vault):
    with signed_in(vault) as person:
        yield person
