"""Single nodes with TLS and an audit file, and the clients that send them requests and check the responses."""

import asyncio
import contextlib
import json
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

import uvloop
from OpenSSL import SSL

from bench.fleet.client import ITEM_SECONDS_MAX, JSON, Client, run_all, tls_context
from bench.harness.clusters import Cluster, Program, temporary_clusters, with_workers
from bench.harness.preparing import enable
from bench.sweep.outside import Outside
from tests.support.harness import Node

FOUR_WORKERS: Final = with_workers("4", "conclave, four workers")
"""Its main process has no clients, and so does only the work that more cores cannot share."""
CLIENTS: Final = 12
CEILING_CLIENTS: Final = 48
"""A node at its ceiling has many clients, and so commits larger batches."""
POLICY: Final = "sweep"
_RULES: Final = 'path "*" { capabilities = ["create", "read", "update", "delete", "list", "sudo"] }'
_TELEMETRY: Final = 'telemetry {\n  prometheus_retention_time = "1h"\n  disable_hostname = true\n}'


class Request(NamedTuple):
    """A request that must succeed.

    Attributes:
        body: the fields of a JSON object, or bytes of `content_type`.
        expected: a part of the response.
        token: by default the server's token with a policy; empty for none.
        headers: complete lines.
    """

    method: str
    path: str
    body: dict[str, Any] | bytes = b""
    expected: str = ""
    token: str | None = None
    headers: str = ""
    content_type: str = JSON
    has_new_connection: bool = False


class Server:
    """One program's node, with kv-v2 at secret/, and its clients."""

    def __init__(self, cluster: Cluster, runner: asyncio.Runner, outside: Outside) -> None:
        self.cluster, self.program, self.node, self._runner = cluster, cluster.program, cluster.nodes[0], runner
        assert self.node.tls
        self.authority, self.outside = self.node.tls, outside
        self._enabled: set[str] = set()
        self._create_clients(tls_context())
        enable(cluster)
        self.write(f"sys/policies/acl/{POLICY}", policy=_RULES)
        self.token: str = self.write("auth/token/create-orphan", policies=[POLICY], ttl="6h")["auth"]["client_token"]
        self.write("sys/audit/file", type="file", options={"file_path": str(cluster.directory / "audit.log")})

    def write(self, path: str, /, **fields: Any) -> Any:
        """Send fields with the root token, and return the response's JSON, if any."""
        response = self.cluster.request("POST", path, fields, node=self.node)
        return response.json() if response.body else None

    def enable(self, table: str, kind: str) -> None:
        """Enable an engine (in "mounts") or a method (in "auth") at its default path, once."""
        if kind not in self._enabled:
            self.write(f"sys/{table}/{kind}", type=kind)
            self._enabled.add(kind)

    def show_certificate(self) -> None:
        """From now on, let the clients show a certificate of the node's authority."""
        self.disconnect()
        self._create_clients(tls_context(self.authority.issue("client")))

    def send(self, requests: Iterable[Request]) -> list[bytes]:
        """Send requests in waves, one on each connection, and return the responses in the order of their arrival.

        With waves, the number of requests that arrive together does not depend on how fast the clients are.

        Raises:
            LoadFailed: a response is wrong.
        """
        remaining, responses = iter(requests), []

        async def exchange(client: Client, request: Request) -> None:
            responses.append(await self._exchange(client, request))

        async def send_waves() -> None:
            while wave := list(zip(self._clients, remaining, strict=False)):
                async with asyncio.timeout(ITEM_SECONDS_MAX):
                    await run_all(exchange(*each) for each in wave)

        self._runner.run(send_waves())
        return responses

    def values(self, requests: Iterable[Request], *keys: str) -> list[Any]:
        """Send requests, and return the value below these keys in each response."""
        values = [json.loads(response) for response in self.send(requests)]
        for key in keys:
            values = [value[key] for value in values]
        return values

    def connect(self) -> None:
        """Give each client a new connection, so that no turn includes a handshake that it does not ask for."""
        self.disconnect()
        self.send([Request("GET", "sys/seal-status", token="")] * len(self._clients))

    def disconnect(self) -> None:
        """Close all connections. The next requests open new ones."""
        for client in self._clients:
            client.close()

    def _create_clients(self, tls: SSL.Context) -> None:
        count = CEILING_CLIENTS if self.program is FOUR_WORKERS else CLIENTS
        self._clients = [Client(self.node.api_port, tls=tls) for _ in range(count)]

    async def _exchange(self, client: Client, request: Request) -> bytes:
        if request.has_new_connection:
            client.close()
        token = self.token if request.token is None else request.token
        headers = request.headers + (f"X-Vault-Token: {token}\r\n" if token else "")
        body = request.body.decode("latin-1") if isinstance(request.body, bytes) else json.dumps(request.body)
        return await client.request(
            request.method, request.path, headers, body, expected=request.expected, content_type=request.content_type
        )


@contextlib.contextmanager
def temporary_servers(programs: Sequence[Program]) -> Iterator[list[Server]]:
    """Yield a running server of each program."""
    with (
        contextlib.ExitStack() as external,
        temporary_clusters(programs, size=1, has_tls=True, configure=_enable_metrics) as clusters,
        asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner,
        contextlib.ExitStack() as stack,
    ):
        outside = Outside(external)
        servers = [Server(cluster, runner, outside) for cluster in clusters]
        for server in servers:
            stack.callback(server.disconnect)
        yield servers


def _enable_metrics(node: Node) -> None:
    node.configure(more_config=_TELEMETRY)
