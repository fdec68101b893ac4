"""The agent's own requests in a namespace."""

import pytest

from tests.agent.stand import Server, upstream

pytestmark = pytest.mark.servers


def test_the_name_of_a_namespace_need_not_be_ascii(server: Server) -> None:
    server.write("sys/namespaces/größe名")

    mounts = upstream(server.address, namespace="größe名/").call("GET", "sys/mounts", "root")["data"]

    assert mounts["sys/"]["type"] == "ns_system"
