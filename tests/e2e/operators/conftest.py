import pytest

from tests.e2e.operators.balanced import balanced_vault
from tests.e2e.operators.kubernetes import kubernetes_with_crds
from tests.e2e.operators.site import Site
from tests.support.servers import postgres_server


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """New servers for each module. Nothing is connected yet, so that a recording can begin with that."""
    with (
        balanced_vault(tmp_path_factory.mktemp("vault")) as vault,
        kubernetes_with_crds(tmp_path_factory.mktemp("kubernetes")) as plane,
        postgres_server() as postgres,
    ):
        yield Site(vault, plane, postgres)
