"""sys/health on a node with a damaged state."""

from conclave.core.state.view import AREA_CLUSTER, area_id
from conclave.sdk.engine import Response
from conclave.system.lifecycle import _INFO
from tests.clients import client


def test_health_reports_damage_to_the_record_with_the_name_of_the_cluster() -> None:
    with client() as vault:
        services = vault.fake.services()
        key = services.barrier.child_key(area_id(services.barrier, AREA_CLUSTER), _INFO.encode())
        services.transaction.put(key, b"damaged")
        vault.commit(services)

        answer = vault.read("sys/health")

        assert isinstance(answer, Response), answer
        assert answer.status == 474
        assert "damaged" in answer.data["fault"]
