"""The pytest fixture `vault` and its marker. pytest loads this module only if a test suite names `conclave.sdk.testing`."""

from collections.abc import Iterator

import pytest

from conclave.testing.server import Server


def pytest_configure(config: pytest.Config) -> None:
    """Register the marker."""
    config.addinivalue_line("markers", "conclave(**arguments): the arguments of the Server in the fixture `vault`")


@pytest.fixture
def vault(request: pytest.FixtureRequest) -> Iterator[Server]:
    """Yield a new Conclave server in memory. `@pytest.mark.conclave(…)` has its arguments; the closest marker wins."""
    arguments = {}
    for marker in reversed(list(request.node.iter_markers("conclave"))):
        if marker.args:
            raise TypeError("pytest.mark.conclave takes keyword arguments only, such as engines=[…]")
        arguments.update(marker.kwargs)
    with Server(**arguments) as server:
        yield server
