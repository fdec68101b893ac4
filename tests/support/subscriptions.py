"""Subscriptions to a vault in memory, as server-sent events."""

import asyncio
import json

from conclave.client.events import FrameReader
from conclave.sdk.engine import Response
from conclave.sdk.messages import Stream
from tests.support.fakes import data_of

ROUTE = 'path "sys/events/subscribe/*" { capabilities = ["read"] }\n'


def rule(path, types=("*",), capabilities=("list", "subscribe")):
    """Return a policy's rule for events."""
    fields = f"capabilities = {json.dumps(list(capabilities))}\n subscribe_event_types = {json.dumps(list(types))}"
    return f'path "{path}" {{\n {fields}\n}}\n'


async def request(fake, event_type="kv*", *, prefix="", paths=(), last_event_id="", is_operator=False, **more):
    """Return the outcome of a request for a subscription."""
    stream = Stream(last_event_id=last_event_id, paths=tuple(paths), is_operator=is_operator)
    return await fake.read(f"{prefix}sys/events/subscribe/{event_type}", stream=stream, **more)


async def subscribe(fake, event_type="kv*", **more):
    """Return a subscription whose frames are being read."""
    return Listener(await request(fake, event_type, **more))


async def settle(turns=30):
    """Let the node deliver what it has."""
    for _ in range(turns):
        await asyncio.sleep(0)


async def put(fake, *names, mount="secret"):
    for name in names:
        data_of(await fake.write(f"{mount}/data/{name}", {"data": {"password": "hidden value"}}))
    await settle()


async def new_token(fake, policy, name="reader", prefix="", **fields):
    """Return a token with this policy."""
    await fake.write(f"{prefix}sys/policies/acl/{name}", {"policy": policy})
    return (await fake.write(f"{prefix}auth/token/create", {"policies": [name], **fields})).auth.client_token


class Listener:
    """Reads the frames of a subscription."""

    def __init__(self, response):
        assert isinstance(response, Response), response
        self.download = response.download
        self.frames = []
        self.task = asyncio.create_task(self._read())

    async def _read(self):
        reader = FrameReader()
        async for piece in self.download:
            self.frames += reader.feed(piece)

    @property
    def events(self):
        return [json.loads(frame.data) for frame in self.frames if frame.data and not frame.name]

    @property
    def paths(self):
        """The paths of its events, with their namespaces."""
        return [each["data"].get("namespace", "") + each["data"]["event"]["metadata"]["path"] for each in self.events]

    @property
    def names(self):
        return [path.rpartition("/")[2] for path in self.paths]

    @property
    def cursor(self):
        return [frame.id for frame in self.frames if frame.id][-1]

    async def end(self):
        """Wait for the end of the stream, and return its status."""
        await asyncio.wait_for(self.task, 10)
        return json.loads(self.frames[-1].data)["status"]
