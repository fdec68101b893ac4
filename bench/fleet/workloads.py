"""The requests of applications, and of their operator. Each response must belong to its application or its secret."""

import asyncio
import itertools
import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import ExitStack, asynccontextmanager, closing
from functools import partial
from typing import Final, NamedTuple

import msgspec

from bench.fleet.applications import SECRETS, Application, Fleet
from bench.fleet.client import Client

READS_PER_START: Final = 3
ENTITY_CHANGES_PER_SECOND: Final = 10

type Step = Callable[[Client, Application, str], Awaitable[object]]
"""One counted operation of an application, with one of its tokens."""


class Workload(NamedTuple):
    """A step that all clients repeat."""

    title: str
    step: Step


def read(client: Client, application: Application, token: str) -> Awaitable[bytes]:
    return _read_secret(client, application, token, random.randrange(SECRETS))


def _read_own(client: Client, application: Application, token: str) -> Awaitable[bytes]:
    return _read_secret(client, application, token, application.tokens.index(token))


def _read_secret(client: Client, application: Application, token: str, number: int) -> Awaitable[bytes]:
    name = f"{application.name}/{number}"
    return client.request("GET", f"secret/data/{name}", application.headers(token), expected=f'"{name}"')


def _look_up(client: Client, application: Application, token: str) -> Awaitable[bytes]:
    return client.request("GET", "auth/token/lookup-self", application.headers(token), expected=application.entity_id)


def _renew(client: Client, application: Application, token: str) -> Awaitable[bytes]:
    headers = application.headers(token)
    return client.request("PUT", "auth/token/renew-self", headers, "{}", expected=f'"{application.name}"')


def log_in(method: str, client: Client, application: Application, _token: str = "") -> Awaitable[bytes]:
    body = application.logins[method]
    return client.request("PUT", f"auth/{method}/login", application.headers(), body, expected=f'"{application.name}"')


def write(client: Client, application: Application, token: str) -> Awaitable[bytes]:
    path = f"secret/data/{application.name}/written"
    return client.request("PUT", path, application.headers(token), '{"data":{"k":"v"}}', expected='"version"')


_PERCENT: Final[dict[Step, int]] = {read: 78, _look_up: 10, _renew: 7, partial(log_in, "jwt"): 3, write: 2}
_MIX: Final = [step for step, percent in _PERCENT.items() for _ in range(percent)]


def _mix(client: Client, application: Application, token: str) -> Awaitable[object]:
    return random.choice(_MIX)(client, application, token)


async def _start_pod(method: str, client: Client, application: Application, _token: str) -> None:
    """Do what the agent of a new pod does, on a connection of its own."""
    with closing(client):
        token = msgspec.json.decode(await log_in(method, client, application))["auth"]["client_token"]
        path = f"sys/internal/ui/mounts/secret/{application.name}"
        await client.request("GET", path, application.headers(token), expected='"kv"')
        for _ in range(READS_PER_START):
            await read(client, application, token)


COLD: Final = "cold"
KUBERNETES: Final = "kubernetes"
WORKLOADS: Final = {
    COLD: Workload("cold reads", _read_own),
    "reads": Workload("reads", read),
    "mix": Workload("mixed requests", _mix),
    "starts": Workload("pod starts", partial(_start_pod, "jwt")),
    KUBERNETES: Workload("pod starts, kubernetes", partial(_start_pod, KUBERNETES)),
}


@asynccontextmanager
async def changing_rights(fleet: Fleet, port: int) -> AsyncIterator[None]:
    """Change the entities of ten random applications and the policy of one each second, however slow the responses are."""
    idle: list[Client] = []

    async def post(path: str, application: Application, fields: object) -> None:
        client = idle.pop() if idle else stack.enter_context(closing(Client(port)))
        await client.post(path, application.headers(fleet.cluster.token), fields)
        idle.append(client)

    async def schedule() -> None:
        began = time.monotonic()
        for number in itertools.count(1):
            chosen, value = random.choice(fleet.applications), random.randbytes(8).hex()
            tasks.create_task(post(f"identity/entity/id/{chosen.entity_id}", chosen, {"metadata": {"build": value}}))
            if number % ENTITY_CHANGES_PER_SECOND == 1:
                tasks.create_task(post(f"sys/policies/acl/{chosen.name}", chosen, chosen.policy(f"builds/{value}")))
            await asyncio.sleep(began + number / ENTITY_CHANGES_PER_SECOND - time.monotonic())

    with ExitStack() as stack:
        async with asyncio.TaskGroup() as tasks:
            scheduler = tasks.create_task(schedule())
            yield
            scheduler.cancel()
