"""A server that runs with the chart's service account."""

import contextlib
import http.client
from collections.abc import Iterator
from typing import Any

from tests.e2e.kubernetes.control_plane import WAIT_SECONDS_MAX, ControlPlane
from tests.e2e.kubernetes.releases import Release
from tests.support.harness import ask, free_ports, wait_until


class Server:
    """A client of the server, with the root token unless another is given."""

    def __init__(self, namespace: str) -> None:
        self.namespace, self.port = namespace, free_ports(1)[0]

    def send(self, path: str, token: str = "root", /, **fields: Any) -> tuple[int, Any]:
        return ask(http.client.HTTPConnection("127.0.0.1", self.port, timeout=30), "PUT", path, fields, token)

    def write(self, path: str, /, **fields: Any) -> Any:
        status, response = self.send(path, **fields)
        assert status in {200, 204}, response
        return response


@contextlib.contextmanager
def server_of_the_chart(cluster: ControlPlane) -> Iterator[Server]:
    release = Release(cluster)
    release.install("injector.enabled=false")
    server = Server(release.namespace)
    flags = ("-dev", "-dev-root-token-id=root", f"-dev-listen-address=127.0.0.1:{server.port}")
    try:
        with cluster.pod(release.namespace, "vault", "server", *flags):
            wait_until(lambda: server.send("sys/tools/random")[0] == 200, "the server answers", WAIT_SECONDS_MAX)
            yield server
    finally:
        release.uninstall()
