"""IAM users in moto. Its front fails calls (stop), loses their responses (crash), or holds them back (hang)."""

import asyncio
import contextlib
import math
from collections.abc import Iterator, Mapping
from typing import Any, override

from tests.e2e.processes.lenders.base import MAX_TTL_SECONDS, TTLS, Away, Lender, Outage, Rejected
from tests.support.providers.aws_front import Front, Key
from tests.support.providers.moto import Moto, allow, moto_server, texts


class Aws(Lender):
    clients = 4  # Each user takes moto ten calls, one at a time.

    def __init__(self, moto: Moto) -> None:
        self.front = Front(self._forward)
        self._moto, self._account = moto, moto.reset()
        self._owners: dict[str, str] = {}
        self._is_up = True

    @override
    def mount(self, role: str) -> str:
        return f"aws-{role}"  # All users of a mount have the same lifetime.

    @override
    def username(self, data: Mapping[str, Any]) -> str:
        return self._owners[data["access_key"]]

    @override
    def settings(self) -> list[tuple[str, dict[str, Any]]]:
        self._account.must("iam", "CreateGroup", GroupName="team")
        config = self._account.config | dict.fromkeys(("iam_endpoint", "sts_endpoint"), self.front.address)
        fields = {"credential_type": "iam_user", "policy_document": allow("iam:ListUsers"), "iam_groups": "team"}
        writes: list[tuple[str, dict[str, Any]]] = []
        for role, seconds in TTLS.items():
            mount = self.mount(role)
            writes += [
                (f"sys/mounts/{mount}", {"type": "aws"}),
                (f"{mount}/config/root", config),
                (f"{mount}/config/lease", {"lease": seconds, "lease_max": MAX_TTL_SECONDS}),
                (f"{mount}/roles/{role}", fields),
            ]
        return writes

    @override
    async def accounts(self) -> dict[str, float]:
        if not self._is_up:
            raise Away
        return dict.fromkeys(await asyncio.to_thread(self._account.users), math.inf)

    @override
    async def log_in(self, data: Mapping[str, Any]) -> None:
        key = Key(data["access_key"], data["secret_key"])
        status, text = await asyncio.to_thread(self._account.ask, "iam", "ListUsers", key)
        if status != 200:
            raise Rejected(text)

    @override
    def take_down(self, outage: Outage) -> None:
        self._is_up = False
        if outage is Outage.HANG:
            self.front.stall()
        else:
            self.front.fail(is_applied=outage is Outage.CRASH)

    @override
    def bring_up(self, outage: Outage) -> None:
        self.front.mend()
        self._is_up = True

    @override
    async def aclose(self) -> None:
        """Nothing stays open."""

    def _forward(self, path: str, body: bytes, headers: dict[str, str]) -> tuple[int, str]:
        """Pass a call on, and note the owner of a new key: the engine's response does not name it."""
        status, text = self._moto.post(path, body, headers)
        if status == 200 and b"Action=CreateAccessKey" in body:
            self._owners[texts("AccessKeyId", text)[0]] = texts("UserName", text)[0]
        return status, text


@contextlib.contextmanager
def aws() -> Iterator[Lender]:
    with moto_server() as moto:
        lender = Aws(moto)
        with lender.front:
            yield lender
