"""Short ways for tests to load a snapshot, and to send requests about it."""

import uuid
from typing import Any

from conclave.api.protocol.translate import RequestHeaders, request_of
from conclave.core.request.outcomes import Outcome
from conclave.sdk.engine import Request
from tests.clients import auth_of
from tests.support.fakes import FakeVault, data_of, until
from tests.system.snapshot_files import restore, saved

LOAD = "sys/storage/raft/snapshot-load"


class Past:
    """A loaded snapshot, as a client sees it."""

    def __init__(self, fake: FakeVault, snapshot_id: str, token: str = "", namespace: str = "") -> None:
        self.fake = fake
        self.id = snapshot_id
        self.headers = RequestHeaders(token or fake.root, namespace.encode())

    async def granted(self, rules: dict[str, str], namespace: str = "") -> Past:
        """Return it for a new token with these capabilities by path."""
        name = uuid.uuid4().hex
        text = "\n".join(f'path "{path}" {{ capabilities = {each.split()} }}' for path, each in rules.items())
        data_of(await self.fake.write(f"{namespace}sys/policies/acl/{name}", {"policy": text.replace("'", '"')}))
        created = await self.fake.write(f"{namespace}auth/token/create", {"policies": [name]})
        return Past(self.fake, self.id, auth_of(created).client_token, namespace)

    def request(self, method: str, path: str, **query: Any) -> Request:
        query["recover_snapshot_id" if method == "PUT" else "read_snapshot_id"] = self.id
        raw = "&".join(f"{name}={value}" for name, value in query.items()).encode()
        return request_of(
            method.encode(), f"/v1/{path}".encode(), raw, self.headers, request_id=uuid.uuid4().hex, remote=("::1", 1)
        )

    async def read(self, path: str, **query: Any) -> Outcome:
        return await self.fake.start(self.request("GET", path, **query))

    async def recover(self, path: str, source: str = "", **query: Any) -> Outcome:
        return await self.fake.start(self.request("PUT", path, recover_source_path=source, **query))


async def loaded(fake: FakeVault, content: bytes = b"") -> Past:
    """Load a file, by default of the present state."""
    return await settled(fake, await restore(fake, content or await saved(fake), LOAD))


async def settled(fake: FakeVault, loading: Outcome) -> Past:
    """Wait until a snapshot is ready, or has failed."""
    snapshot = fake.node.recovery.loaded.all()[data_of(loading)["snapshot_id"]]
    await until(lambda: bool(snapshot.view or snapshot.error))
    return Past(fake, snapshot.id)


async def put(fake: FakeVault, value: str, *paths: str) -> None:
    for path in paths:
        data_of(await fake.write(path, {"data": {"v": value}}))


def value_in(outcome: Outcome) -> Any:
    return data_of(outcome)["data"]["v"]


async def team(fake: FakeVault, **fields: Any) -> Any:
    """Create the namespace team/ with kv at secret/; return its key shares, if it has a seal."""
    shares = data_of(await fake.write("sys/namespaces/team", fields)).get("key_shares", [])
    for share in shares:
        data_of(await fake.write("sys/namespaces/team/unseal", {"key": share}))
    data_of(await fake.write("team/sys/mounts/secret", {"type": "kv-v2"}))
    return shares


SEAL = 'seal "shamir" {\n shares = 1\n threshold = 1\n}'
