"""The fixture of the tests of MFA and OIDC."""

from collections.abc import Iterator

import pytest

from tests.clients import client
from tests.engines.identity.company import Company


@pytest.fixture
def company() -> Iterator[Company]:
    with client() as vault:
        yield Company(vault)
