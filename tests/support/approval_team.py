"""A guarded secret and three people, on a node in memory."""

import asyncio
from typing import Any

from conclave.sdk.engine import Response, WrapInfo
from conclave.testing.client import Client
from conclave.testing.server import Server

SECRET, UNWRAP, INBOX = "secret/data/a", "sys/wrapping/unwrap", "sys/control-group/requests"


class Team:
    """A guarded secret; alice and bob are leads, and carol is not."""

    def __init__(self, server: Server) -> None:
        self.server, self.fake = server, server._running.fake
        self.ids: dict[str, str] = {}
        server.mount("kv-v2", "secret")
        server.write(SECRET, {"data": {"password": "hunter2"}})
        common = ("sys/control-group/authorize", "auth/token/create*", "sys/wrapping/rewrap")
        self.policy("common", "".join(f'path "{each}" {{ capabilities = ["update"] }}\n' for each in common))
        self.guard()
        self.alice, self.bob, self.carol = (self.person(name, server) for name in ("alice", "bob", "carol"))
        self.leads("alice", "bob")

    def policy(self, name: str, text: str) -> Response:
        return self.server.write(f"sys/policies/acl/{name}", {"policy": text})

    def guard(self, path: str = "secret/*", approvals: int = 1, more: str = "") -> Response:
        guarded = '"read", "create", "update", "patch", "delete", "list"'
        identity = f'identity {{ group_names = ["Leads"], approvals = {approvals} }}'
        group = f'ttl = "1h"\n{more}\nfactor "f" {{ controlled_capabilities = [{guarded}], {identity} }}'
        return self.policy(
            "guard", f'path "{path}" {{ capabilities = [{guarded}, "sudo"], control_group {{ {group} }} }}'
        )

    def person(self, name: str, admin: Client) -> Client:
        admin.write("auth/token/roles/people", {"allowed_entity_aliases": ["*"]})
        auth = admin.write(
            "auth/token/create/people", {"entity_alias": name, "display_name": name, "policies": ["common", "guard"]}
        ).auth
        assert auth is not None
        self.ids[name] = auth.entity_id
        return admin.with_token(auth.client_token)

    def leads(self, *names: str) -> None:
        self.server.write("identity/group/name/leads", {"member_entity_ids": [self.ids[name] for name in names]})

    def approved(self, response: Response) -> WrapInfo:
        assert ask(self.bob, "authorize", held(response)) == {"approved": True}
        return held(response)

    def unwrap(self, info: WrapInfo) -> Response:
        return self.server.with_token(info.token).write(UNWRAP)

    def successes_of_eight(self, info: WrapInfo) -> int:
        async def at_once() -> list[Any]:
            return await asyncio.gather(*(self.fake.write(UNWRAP, {"token": info.token}) for _ in range(8)))

        return sum(isinstance(each, Response) for each in self.server.run(at_once()))


def held(response: Response) -> WrapInfo:
    assert response.data is None
    assert response.wrap_info is not None
    return response.wrap_info


def ask(client: Client, route: str, info: WrapInfo, **fields: str) -> Any:
    return client.write(f"sys/control-group/{route}", {"accessor": info.accessor, **fields}).data


def child(parent: Client, route: str = "create", **fields: object) -> Client:
    auth = parent.write(f"auth/token/{route}", fields).auth
    assert auth is not None
    return parent.with_token(auth.client_token)


def merge(team: Team, source: str, target: str) -> None:
    kept = team.server.read(f"identity/entity/id/{team.ids[target]}").data["aliases"][0]["id"]
    fields = {"from_entity_ids": [team.ids[source]], "to_entity_id": team.ids[target]}
    team.server.write("identity/entity/merge", fields | {"conflicting_alias_ids_to_keep": [kept]})
