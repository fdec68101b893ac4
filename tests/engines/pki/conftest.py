from collections.abc import Iterator

import pytest

from tests.engines.pki.world import Mount, authority


@pytest.fixture
def pki() -> Iterator[Mount]:
    with authority() as mount:
        yield mount
