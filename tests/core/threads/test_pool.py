"""Failed logins hold back neither good ones, nor other namespaces, nor requests with a token."""

import asyncio
import threading
from typing import Any

import pytest

from conclave.sdk.engine import Response
from conclave.sdk.errors import InvalidCredentials, TooManyRequests
from tests.engines.identity.company import ALICE
from tests.support.fakes import on_real_loop, started_vault


@on_real_loop
async def test_a_burst_of_guesses_is_limited_and_blocks_nobody_else(monkeypatch: pytest.MonkeyPatch) -> None:
    release = threading.Event()

    def fits(password: str, _hashed: str) -> bool:
        return password == "pw" or not release.wait(30)

    monkeypatch.setattr("conclave.methods.userpass.method.password_fits", fits)
    monkeypatch.setattr("conclave.core.threads.pool.WAITING_EACH_MAX", 4)
    async with started_vault() as fake:
        await fake.mount("transit/", "transit")
        await fake.write("sys/namespaces/team")
        for namespace in ("", "team/"):
            await fake.write(f"{namespace}sys/auth/userpass", {"type": "userpass"})
            await fake.write(f"{namespace}auth/userpass/users/alice", ALICE)

        def login(path: str, password: str, **more: Any) -> asyncio.Future[Any]:
            return asyncio.ensure_future(fake.write(path, {"password": password}, token="", **more))

        try:
            guesses = [login(f"auth/userpass/login/nobody{number}", "guess") for number in range(12)]
            rejected = await guesses[-1]
            neighbour = login("auth/userpass/login/alice", "pw", remote_address="192.0.2.9")
            others = [
                await login("team/auth/userpass/login/alice", "pw"),
                await fake.write("transit/keys/k", {"type": "rsa-2048"}),
            ]
        finally:
            release.set()

        assert isinstance(rejected, TooManyRequests)
        assert rejected.headers == {"Retry-After": "1"}
        assert [type(each) for each in (*others, await neighbour)] == [Response] * 3
        assert {type(each) for each in await asyncio.gather(*guesses)} == {InvalidCredentials, TooManyRequests}
