"""The load of the soak: a fixed rate on each node, with every response checked. The stored data does not grow."""
# ruff: noqa: T201  (it reports to a terminal)

import asyncio
import contextlib
import itertools
import signal
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any

from tests.e2e.soak.clients import EVENTS, LARGE, LARGE_PATH, RESPONSE_SECONDS_MAX, WEBSOCKET, Client
from tests.e2e.soak.usage import audit_file
from tests.support.harness import Cluster, Node

SECRETS = 20
SUBSCRIBERS = 10
ROTATION_SECONDS = 30
_TOKENS = {"token_policies": "reader", "token_ttl": "60s"}
_SET_UP: dict[str, Any] = {
    "secret/config": {"max_versions": 2},
    LARGE_PATH: {"data": LARGE},
    "sys/events/config": {"retention": "2m"},  # With the default, the event log grows for an hour.
    "sys/policies/acl/reader": {"policy": 'path "secret/*" { capabilities = ["read"] }'},
    "sys/auth/userpass": {"type": "userpass"},
    "auth/userpass/users/u": {"password": "p", **_TOKENS},
    "sys/auth/approle": {"type": "approle"},
    "auth/approle/role/r": {"role_id": "r", **_TOKENS},
    "auth/approle/role/r/custom-secret-id": {"secret_id": "s"},
}


class Interrupted(Exception):
    """The cluster was unavailable, as during an election."""


def set_up(cluster: Cluster) -> None:
    for path, body in _SET_UP.items():
        status, response = cluster.leader().request("POST", path, body, cluster.token)
        assert status in (200, 204), (path, response)


class Workload:
    """The clients of one node.

    Args:
        counts: of "requests", of the "unavailable" among them, and of "wrong" responses.
    """

    def __init__(self, node: Node, token: str, counts: Counter[str]) -> None:
        self._node, self._token, self._counts = node, token, counts

    async def run(self) -> None:
        """Run until cancelled."""
        await asyncio.gather(
            self._every(0.33, self._write_and_read),
            self._every(1, self._read_large),
            self._every(5, self._write_large),
            self._every(1, self._log_in),
            self._every(5, self._subscribe),
            self._every(15, self._use_namespace),
            self._every(15, self._observe),
            self._every(ROTATION_SECONDS, self._rotate_audit),
        )

    async def _every(self, seconds: float, step: Callable[[Client, int], Awaitable[None]]) -> None:
        loop = asyncio.get_running_loop()
        with Client(self._node, self._token) as client:
            for number in itertools.count():
                due = loop.time() + seconds
                try:
                    await step(client, number)
                except Interrupted:
                    self._counts["unavailable"] += 1
                except (AssertionError, OSError, EOFError) as error:
                    print(f"{self._node.name}, {step.__name__}: {error!r:.300}")
                    self._counts["wrong"] += 1
                    client.close()
                await asyncio.sleep(due - loop.time())

    async def _ask(self, client: Client, method: str, path: str, body: Any = None, **more: str) -> Any:
        self._counts["requests"] += 1
        reply = await client.ask(method, path, body, **more)
        if reply.status == 503:
            raise Interrupted
        assert reply.status < 300, (path, reply.status, reply.body)
        return reply.body

    async def _write_and_read(self, client: Client, number: int) -> None:
        path, data = f"secret/data/{self._node.name}/{number % SECRETS}", {"number": number}
        await self._ask(client, "POST", path, {"data": data})
        assert (await self._ask(client, "GET", path))["data"]["data"] == data

    async def _read_large(self, client: Client, _number: int) -> None:
        assert (await self._ask(client, "GET", LARGE_PATH))["data"]["data"] == LARGE

    async def _write_large(self, client: Client, _number: int) -> None:
        await self._ask(client, "POST", LARGE_PATH, {"data": LARGE})

    async def _log_in(self, client: Client, number: int) -> None:
        if number % 10:
            login = await self._ask(client, "POST", "auth/approle/login", {"role_id": "r", "secret_id": "s"})
        else:
            login = await self._ask(client, "POST", "auth/userpass/login/u", {"password": "p"})
        await self._ask(client, "GET", "secret/metadata/large", token=login["auth"]["client_token"])
        client.close()

    async def _subscribe(self, client: Client, _number: int) -> None:
        path = f"secret/data/{self._node.name}/watched"
        with contextlib.ExitStack() as stack:
            subscribers = [stack.enter_context(Client(self._node, self._token)) for _ in range(SUBSCRIBERS)]
            for each, kind in zip(subscribers, itertools.cycle((EVENTS, WEBSOCKET))):
                await self._ask(each, "GET", f"sys/events/subscribe/kv*?json=true&path={path}", headers=kind)
            await self._ask(client, "POST", path, {"data": {"a": "b"}})
            try:
                for each in subscribers:
                    await asyncio.wait_for(each.reader.readuntil(path.encode()), RESPONSE_SECONDS_MAX)
            except EOFError:  # A node without a leader ends its streams.
                raise Interrupted from None

    async def _use_namespace(self, client: Client, number: int) -> None:
        name = f"{self._node.name}{number}"
        await self._ask(client, "POST", f"sys/namespaces/{name}", {})
        await self._ask(client, "POST", f"{name}/sys/mounts/kv-{name}", {"type": "kv"})
        await self._ask(client, "POST", f"{name}/kv-{name}/a", {"a": name})
        assert (await self._ask(client, "GET", f"{name}/kv-{name}/a"))["data"] == {"a": name}
        await self._ask(client, "POST", f"{name}/auth/token/create", {"policies": ["default"], "ttl": "60s"})
        await self._ask(client, "DELETE", f"sys/namespaces/{name}")

    async def _observe(self, client: Client, _number: int) -> None:
        assert "large" in (await self._ask(client, "LIST", "secret/metadata"))["data"]["keys"]
        await self._ask(client, "GET", "sys/metrics")
        # Several at once reach every process. A process loads 7 MB of modules for its first one, which is no leak.
        with contextlib.ExitStack() as stack:
            for _ in range(SUBSCRIBERS):
                await self._ask(stack.enter_context(Client(self._node, self._token)), "GET", "sys/monitor")
        client.close()

    async def _rotate_audit(self, _client: Client, _number: int) -> None:
        """Rename the file and send SIGHUP, as logrotate does; one old file is kept."""
        file = audit_file(self._node)
        file.replace(file.with_suffix(".log.1"))
        self._node.send(signal.SIGHUP)
