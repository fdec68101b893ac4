"""The fixture of the signer's tests."""

import pytest

from tests.clients import client
from tests.engines.kubernetes_signer.signer import Signer


@pytest.fixture
def signer():
    with client() as vault:
        yield Signer(vault)
