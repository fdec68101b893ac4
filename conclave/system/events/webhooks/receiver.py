"""Calls to the receiver of one webhook: the HTTP server at its URL.

The owner of a webhook chooses that URL, and must not reach addresses that the `AddressRules` forbid. Rules it enforces:

* The host's name is resolved here, and each attempt checks the addresses against those rules. The HTTP client gets a checked
  address instead of the name, so a second lookup cannot lead it elsewhere.
* No proxy is used, because it would choose the address. Redirects are failures.
* Of a response, only the status and `Retry-After` are used.
* A name is resolved in a thread of its own, because a slow name server would fill a shared pool.
"""

import asyncio
import contextlib
import socket
import threading
import time
from collections import deque
from collections.abc import Mapping
from concurrent.futures import Future
from ipaddress import ip_address
from typing import Final, NamedTuple

from msgspec import Struct

import conclave
from conclave.formats.network.address_rules import Address, AddressRules
from conclave.sdk.connectors.deadlines import within
from conclave.sdk.connectors.http_client import HttpClient, HttpSettings, Reply
from conclave.sdk.connectors.retries import retry_after
from conclave.sdk.errors import RequestError, Unavailable
from conclave.system.events.webhooks.urls import Url, bracketed

ADDRESSES_MAX: Final = 4
"""Addresses of one name that an attempt tries."""
RESOLVED_SECONDS: Final = 10.0
"""How long the addresses of a name are used before it is resolved again."""


class Result(Struct, frozen=True):
    """The outcome of an attempt; `error` is empty after a success, and `status` is 0 without a response."""

    status: int = 0
    error: str = ""
    retry_after_seconds: float = 0.0


class _Connection(NamedTuple):
    address: Address
    client: HttpClient


class Receiver:
    """The connection to a URL, for one call at a time.

    Args:
        ca_cert: the trusted authorities; empty: those of the system.
    """

    def __init__(self, url: Url, ca_cert: str) -> None:
        self.url = url
        self.ca_cert = ca_cert
        # In the order in which they are tried. `url.address` is set if the URL has an IP address instead of a name.
        self._addresses: deque[Address] = deque([] if url.address is None else [url.address])
        self._resolved_until = 0.0
        self._lookup: Future[list[Address]] | None = None
        self._connection: _Connection | None = None

    async def post(self, body: bytes, headers: Mapping[str, str], rules: AddressRules, seconds: float) -> Result:
        """Make one attempt, within a time limit."""
        try:
            async with asyncio.timeout(seconds):
                self.url.check(rules)
                await self._resolve()
                # `within` sets the HTTP client's deadline, and must end later than the timeout above. Otherwise the call to
                # a slow address would fail, and `_call_any` would go on to fail the untried ones, with no time left for them.
                with within(seconds + 1):
                    reply = await self._call_any(body, headers, rules)
        except TimeoutError:
            return Result(error=f"the receiver does not respond within the webhook's timeout of {seconds:g}s")
        except RequestError as error:
            return Result(error=str(error))
        if reply.is_success:
            return Result(reply.status)
        hint = "; redirects are not followed" if 300 <= reply.status < 400 else ""
        return Result(reply.status, f"the receiver responded with status {reply.status}{hint}", retry_after(reply))

    async def aclose(self) -> None:
        """Close the connection."""
        connection, self._connection = self._connection, None
        if connection is not None:
            await connection.client.aclose()

    async def _resolve(self) -> None:
        if self.url.address is not None or time.monotonic() < self._resolved_until:
            return
        # If an earlier attempt has timed out, its lookup may still be running. Wait for that one instead of adding a thread.
        if self._lookup is None or self._lookup.done():
            self._lookup = _look_up(self.url.host)
        found = await asyncio.wrap_future(self._lookup)
        if not found:
            raise Unavailable(f"the name {self.url.host} cannot be resolved")
        if set(found) != set(self._addresses):  # Otherwise keep the order, which has the working address first.
            self._addresses = deque(found)
        self._resolved_until = time.monotonic() + RESOLVED_SECONDS

    async def _call_any(self, body: bytes, headers: Mapping[str, str], rules: AddressRules) -> Reply:
        """Return the response of the first allowed address that gives one."""
        url = self.url
        failure: RequestError = url.not_allowed()
        allowed = [each for each in self._addresses if rules.allows(url.host, each, url.port)]
        for address in allowed[:ADDRESSES_MAX]:
            self._addresses.remove(address)
            self._addresses.append(address)  # If it times out, the next attempt starts with another one.
            try:
                reply = await self._call(address, body, headers)
            except Unavailable as error:
                failure = error
            else:
                self._addresses.rotate()  # It has responded, so it returns from the end to the front.
                return reply
        raise failure

    async def _call(self, address: Address, body: bytes, headers: Mapping[str, str]) -> Reply:
        url = self.url
        origin = f"{url.scheme}://{bracketed(str(address))}:{url.port}"
        if self._connection is None or self._connection.address != address:
            await self.aclose()
            settings = HttpSettings(
                origin,
                self.ca_cert,
                username=url.username,
                password=url.password,
                server_name=url.host,
                uses_proxy=False,
                keeps_body=False,
            )
            self._connection = _Connection(address, HttpClient(settings))
        sent = {**headers, "Host": url.authority, "User-Agent": f"Conclave/{conclave.__version__}"}
        target = f"{url.path}?{url.query}" if url.query else url.path
        try:
            return await self._connection.client.call("POST", target, body, headers=sent)
        except Unavailable as error:  # The owner of a webhook is not told what a name resolves to.
            raise Unavailable(str(error).replace(origin, url.authority)) from None


def check_authorities(ca_cert: str) -> None:
    """Raise `InvalidRequest` unless the text has certificates in PEM. This blocks."""
    HttpClient(HttpSettings("", ca_cert)).check()


def _look_up(name: str) -> Future[list[Address]]:
    """Start to resolve a name; the result is empty if that fails."""
    lookup: Future[list[Address]] = Future()
    lookup.set_running_or_notify_cancel()  # A waiter's timeout must not cancel it.

    def resolve() -> None:
        found: list[Address] = []
        with contextlib.suppress(OSError, ValueError):
            entries = socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)
            found = [ip_address(ip_and_port[0]) for *_, ip_and_port in entries]
        lookup.set_result(list(dict.fromkeys(found)))

    threading.Thread(target=resolve, name="webhook-lookup", daemon=True).start()
    return lookup
