"""The three ways to check that an ACME client controls a name: http-01, dns-01 and tls-alpn-01.

The client proves that by publishing its *key authorization*: the challenge's token, a dot, and the thumbprint of its
account's key. For http-01, it serves that text at a well-known URL. For dns-01, it puts the text's hash into a TXT record.
For tls-alpn-01, it puts the hash into a certificate. In the code below, `expected` is the key authorization.

Clients without a token of this server choose the hosts that it contacts, so these rules apply:

* Connections go only to ports 80 and 443, without proxies, and never to link-local, multicast or unspecified addresses.
* Every address must be within the mount's permitted ranges, and outside its excluded ones.
* A name is resolved once, and the checked address is the one that is used. The same holds for each redirect.
* Responses have limits of time and size, and their content never appears in an error.

Source: RFC 8555, sections 8.3, 8.4 and 10.4; RFC 8737 (tls-alpn-01).
"""

import asyncio
import socket
import ssl
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, aclosing
from hashlib import sha256
from ipaddress import IPv6Address, ip_address
from typing import Any, Final
from urllib.parse import urljoin, urlsplit

import aiohttp
import dns.asyncresolver
import dns.exception
import dns.resolver
from cryptography import x509
from yarl import URL

from conclave.engines.pki.acme import jws
from conclave.engines.pki.acme.identifiers import Identifier, alternative_names, of_text
from conclave.engines.pki.acme.problems import Problem
from conclave.engines.pki.acme.settings import Settings, resolver_address
from conclave.sdk.connectors.external_calls import external_call
from conclave.sdk.connectors.http_pool import ConnectionPool, NotConnected, parsed
from conclave.sdk.formats import Tls, client_tls
from conclave.sdk.x509 import LIBRARY_ERRORS, Certificate

PORTS: Final = {"http": 80, "https": 443}
ATTEMPT_SECONDS_MAX: Final = 7.0
"""Below the time limit of a task."""
CONNECT_SECONDS_MAX: Final = 3.0
"""Leaves time for a second address."""
ADDRESSES_MAX: Final = 8
REDIRECTS_MAX: Final = 10
BODY_BYTES_MAX: Final = 512
"""A key authorization has 87 bytes."""
_REDIRECTS: Final = frozenset({301, 302, 303, 307, 308})
_ALPN: Final = "acme-tls/1"
_ACME_IDENTIFIER: Final = x509.ObjectIdentifier("1.3.6.1.5.5.7.1.31")
_OCTET_STRING_OF_32: Final = b"\x04\x20"  # DER's header before the 32 bytes of the hash in that extension


class Prober:
    """Checks challenges. Create it in a thread, because the first one loads libraries. It keeps no connection open.

    Args:
        settings: for the DNS server and the address ranges.
        call: runs a blocking call in a thread.
    """

    def __init__(self, settings: Settings, call: Callable[[Callable[[], Any]], Awaitable[Any]]) -> None:
        self._settings = settings
        self._resolver = settings.dns_resolver
        self._call = call
        self._alpn = client_tls.tls_context(Tls(checks_chain=False, protocols=(_ALPN,)))

    async def check(self, kind: str, host: str, key_authorization: str) -> None:
        """Check that a host presents a key authorization ("token.thumbprint").

        Raises:
            Problem: it does not, or cannot be reached.
        """
        probe = {"http-01": self._http_01, "dns-01": self._dns_01, "tls-alpn-01": self._tls_alpn_01}[kind]
        try:
            async with asyncio.timeout(ATTEMPT_SECONDS_MAX):
                await probe(host, key_authorization)
        except TimeoutError:
            raise Problem("connection", f"{host} did not respond within {ATTEMPT_SECONDS_MAX:g} seconds") from None
        except aiohttp.ClientError, OSError, ValueError:
            raise Problem("connection", f"{host} sent an invalid response or redirect") from None

    async def _http_01(self, host: str, expected: str) -> None:
        token, _, _thumbprint = expected.partition(".")
        path = f"/.well-known/acme-challenge/{token}"
        first_url = str(URL.build(scheme="http", host=host, path=path))
        url = first_url
        for _ in range(REDIRECTS_MAX + 1):  # The first request is not a redirect.
            async with AsyncExitStack() as opened:
                reply = await self._get(url, opened)
                if reply.status in _REDIRECTS and "Location" in reply.headers:
                    url = urljoin(url, reply.headers["Location"])
                    continue
                if not 200 <= reply.status < 300:
                    raise Problem("incorrectResponse", f"{first_url} responded with the status {reply.status}")
                if (await _body(reply)).strip() != expected.encode():
                    raise Problem("incorrectResponse", f"{first_url} did not return the key authorization")
                return
        raise Problem("connection", f"{first_url} has more than {REDIRECTS_MAX} redirects")

    @external_call("http", "GET")
    async def _get(self, location: str, opened: AsyncExitStack) -> aiohttp.ClientResponse:
        # The response and its connection stay open until the caller closes `opened`.
        url = parsed(location)
        written_host = urlsplit(location).hostname or ""
        if url.scheme not in PORTS or not (url.is_default_port() or url.port in PORTS.values()):
            raise Problem("connection", "a redirect must lead to http or https, on port 80 or 443")
        is_ipv6 = ":" in written_host  # yarl respells IPv6 addresses, so these are taken as they were written.
        host = written_host if is_ipv6 else (url.raw_host or "")
        port = PORTS[url.scheme] if url.is_default_port() else (url.port or 0)
        headers = {
            "Host": url.host_port_subcomponent or "",
            "User-Agent": "Conclave ACME",
            "Accept-Encoding": "identity",
        }
        # The host may have no valid certificate yet.
        unchecked = client_tls.tls_context(Tls(checks_chain=False, server_name=host))
        pool = await opened.enter_async_context(aclosing(ConnectionPool(unchecked, CONNECT_SECONDS_MAX)))

        async def send(address: str) -> aiohttp.ClientResponse:
            # The URL gets the checked address, so that the name is not resolved again. The name stays in `Host` and in TLS.
            checked = url.with_user(None).with_host(address).with_port(port)
            return await opened.enter_async_context(pool.request("GET", checked, headers))

        return await self._reach(host, port, send)

    async def _dns_01(self, host: str, expected: str) -> None:
        name = f"_acme-challenge.{host}"
        strings = [b"".join(record.strings).strip() for record in await self._records(name, "TXT")]
        if not strings:
            raise Problem("dns", f"{name} has no TXT record")
        expected_record = jws.encode(sha256(expected.encode()).digest())
        if expected_record.encode() not in strings:
            raise Problem("incorrectResponse", f"no TXT record of {name} matches the key authorization")

    async def _tls_alpn_01(self, host: str, expected: str) -> None:
        async def handshake(address: str) -> bytes:
            async with asyncio.timeout(CONNECT_SECONDS_MAX):
                transport, _ = await asyncio.get_running_loop().create_connection(
                    asyncio.Protocol, address, PORTS["https"], ssl=self._alpn, server_hostname=host
                )
            session: ssl.SSLObject | None = transport.get_extra_info("ssl_object")
            transport.abort()
            if session is None or session.selected_alpn_protocol() != _ALPN:
                raise Problem("tls", f"{host} did not select the protocol {_ALPN}")
            return session.getpeercert(binary_form=True) or b""

        _check_certificate(await self._reach(host, PORTS["https"], handshake), host, expected)

    async def _reach[T](self, host: str, port: int, connect: Callable[[str], Awaitable[T]]) -> T:
        """Return the result for the first address of a host that accepts a connection."""
        usable = list(filter(is_permitted, await self._addresses(host)))
        allowed = list(filter(self._settings.allows_address, usable))
        if usable and not allowed:
            raise Problem("rejectedIdentifier", f"the address ranges in config/acme do not allow contacting {host}")
        problem = Problem("dns", f"{host} has no usable address")
        for address in allowed[:ADDRESSES_MAX]:
            try:
                return await connect(address)
            except ssl.SSLError:
                problem = Problem("tls", f"the TLS handshake with {host} failed")
            except OSError, NotConnected:
                problem = Problem("connection", f"cannot connect to {host} at {address}, port {port}")
        raise problem

    async def _addresses(self, host: str) -> list[str]:
        if of_text(host).type == "ip":
            return [host]
        if self._resolver:
            return await self._addresses_from_resolver(host)
        try:
            found = await self._call(lambda: socket.getaddrinfo(host, None, type=socket.SOCK_STREAM))
        except OSError as error:
            raise Problem("dns", f"cannot resolve {host}: {error.strerror}") from None
        return [socket_address[0] for *_, socket_address in found]

    async def _addresses_from_resolver(self, host: str) -> list[str]:
        """Ask the mount's DNS server. A failure counts only if it is the IPv4 query's, and no address was found."""
        ipv4, ipv6 = await asyncio.gather(self._records(host, "A"), self._records(host, "AAAA"), return_exceptions=True)
        addresses: list[str] = []
        for records in (ipv4, ipv6):
            if isinstance(records, list):
                addresses += [record.address for record in records]
        if not addresses and isinstance(ipv4, BaseException):
            raise ipv4
        return addresses

    async def _records(self, name: str, kind: str) -> list[Any]:
        try:
            # Without a DNS server in the mount's settings, `configure` takes those of this machine.
            resolver = dns.asyncresolver.Resolver(configure=not self._resolver)
            if self._resolver:
                address, resolver.port = resolver_address(self._resolver)
                resolver.nameservers = [address]
            return list(await resolver.resolve(name, kind, search=False, lifetime=CONNECT_SECONDS_MAX))
        except dns.resolver.NXDOMAIN, dns.resolver.NoAnswer:
            return []
        except (dns.exception.DNSException, OSError) as error:
            raise Problem("dns", f"the {kind} query for {name} failed ({type(error).__name__})") from None


def is_permitted(text: str) -> bool:
    """Tell whether an address may be contacted. Private ones may: they are the purpose of a private authority."""
    address = ip_address(text)
    if isinstance(address, IPv6Address):
        address = address.ipv4_mapped or address
    return not (address.is_link_local or address.is_multicast or address.is_unspecified)


async def _body(reply: aiohttp.ClientResponse) -> bytes:
    body = b""
    async for piece in reply.content.iter_any():
        body += piece
        if len(body) > BODY_BYTES_MAX:
            raise Problem("incorrectResponse", f"the response to the challenge has more than {BODY_BYTES_MAX} bytes")
    return body


def _check_certificate(der: bytes, host: str, expected: str) -> None:
    try:
        extensions = Certificate(der).extensions
        proof = extensions.get_extension_for_oid(_ACME_IDENTIFIER)
    except (*LIBRARY_ERRORS, x509.ExtensionNotFound):
        raise Problem("incorrectResponse", f"{host} sent no certificate with an acmeIdentifier") from None
    if alternative_names(extensions) != [Identifier("dns", host)]:
        raise Problem("incorrectResponse", f"the challenge's certificate must have {host} as its only name")
    if not proof.critical or proof.value.public_bytes() != _OCTET_STRING_OF_32 + sha256(expected.encode()).digest():
        raise Problem("incorrectResponse", "the acmeIdentifier must be critical, and match the key authorization")
