import pytest


@pytest.fixture
def kv(site):
    """Return the path of a new kv-v2 mount."""
    return site.mount("kv", options={"version": "2"})
