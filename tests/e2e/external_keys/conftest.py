from contextlib import ExitStack

import pytest

from tests.e2e.external_keys.holders import Bao, Hsm


@pytest.fixture(scope="module")
def hsm(tmp_path_factory):
    with ExitStack() as stack:
        yield Hsm(tmp_path_factory.mktemp("hsm"), stack)


@pytest.fixture(scope="module")
def bao(tmp_path_factory):
    with ExitStack() as stack:
        yield Bao(tmp_path_factory.mktemp("bao"), stack)
