"""An Access-Request to a RADIUS server, with the password in the User-Password attribute (PAP).

Each request has a socket of its own and a Message-Authenticator, and is repeated until a response arrives. Datagrams that do
not prove the shared secret are ignored. pyrad encodes and verifies the packets.

Source: RFC 2865; RFC 3579, section 3.2 (Message-Authenticator).
"""

import asyncio
from typing import Any, Final

from msgspec import Struct
from pyrad import packet

from conclave.sdk import TokenParameters, Unavailable
from conclave.sdk.connectors.deadlines import seconds_left
from conclave.sdk.connectors.external_calls import external_call
from conclave.sdk.connectors.http_client import cause_of

RESEND_SECONDS: Final = 1.0
REQUESTS_MAX: Final = 256
"""Limit of simultaneous requests of a mount; further ones wait."""
ATTRIBUTE_BYTES_MAX: Final = 253
PASSWORD_BYTES_MAX: Final = 128
# The numbers of attributes. A NAS (network access server) is the RFC's term for the client, which here is Conclave.
_USER_NAME = 1
_USER_PASSWORD = 2
_NAS_PORT = 5
_NAS_IDENTIFIER = 32


class Config(Struct, frozen=True, array_like=True):
    """The stored configuration, with the names of the API. New fields come last, with defaults."""

    host: str = ""
    port: int = 1812
    secret: str = ""
    unregistered_user_policies: list[str] = []
    dial_timeout: int = 10
    read_timeout: int = 10
    nas_port: int = 10
    nas_identifier: str = ""
    require_message_authenticator: bool = False
    parameters: TokenParameters = TokenParameters()

    def __repr__(self) -> str:
        return f"Config({self.host!r})"


class RadiusClient:
    """The requests of one mount."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._slots = asyncio.Semaphore(REQUESTS_MAX)

    @external_call("radius", "authenticate")
    async def accepted_name(self, name: str, password: str) -> str | None:
        """Ask the server whether a password is right, and return the user's name; None for a rejection or a challenge.

        That name is the User-Name in the server's Access-Accept if there is one, and otherwise `name`.

        Raises:
            Unavailable: no valid response arrived in time.
        """
        config = self._config
        receiver = _Receiver(self._request(name, password), is_strict=config.require_message_authenticator)
        try:
            async with asyncio.timeout(seconds_left()), self._slots:
                reply = await self._exchange(receiver)
        except TimeoutError:
            cause = "its responses are invalid" if receiver.has_ignored else "no response in time"
            advice = "check the address and the secret"
            if receiver.has_ignored and config.require_message_authenticator:
                advice += "; a server that sends no Message-Authenticator needs require_message_authenticator=false"
            raise Unavailable(f"{config.host}:{config.port}: {cause}; {advice}") from None
        except (OSError, UnicodeError) as error:
            raise Unavailable(f"{config.host}:{config.port}: {cause_of(error)}") from None
        if reply.code != packet.AccessAccept:
            return None
        # A packet is a dict with a list of raw values for each attribute's number.
        for value in dict.get(reply, _USER_NAME, ()):
            if value:
                return bytes(value).decode(errors="replace")
        return name

    async def aclose(self) -> None:
        """Do nothing: each request closes its own socket."""

    def _request(self, name: str, password: str) -> Any:
        request = packet.AuthPacket(secret=self._config.secret.encode())
        request[_USER_NAME] = [name.encode()]
        request[_USER_PASSWORD] = [request.PwCrypt(password)]
        request[_NAS_PORT] = [self._config.nas_port.to_bytes(4)]
        if self._config.nas_identifier:
            request[_NAS_IDENTIFIER] = [self._config.nas_identifier.encode()]
        request.add_message_authenticator()
        return request

    async def _exchange(self, receiver: _Receiver) -> Any:
        """Send a request until a response arrives, and return it."""
        config = self._config
        loop = asyncio.get_running_loop()
        async with asyncio.timeout(config.dial_timeout or None):
            transport, _ = await loop.create_datagram_endpoint(lambda: receiver, remote_addr=(config.host, config.port))
        try:
            async with asyncio.timeout(config.read_timeout or None):
                while not receiver.reply.done():
                    transport.sendto(receiver.request.RequestPacket())
                    await asyncio.wait([receiver.reply], timeout=RESEND_SECONDS)
        finally:
            transport.close()
        return receiver.reply.result()


class _Receiver(asyncio.DatagramProtocol):
    """Waits for the first authentic response to a request."""

    def __init__(self, request: Any, *, is_strict: bool) -> None:
        self.request = request
        self.reply: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        self.has_ignored = False  # whether a datagram was not authentic, which explains a later timeout
        self._is_strict = is_strict  # whether a response must have a Message-Authenticator

    def datagram_received(self, data: bytes, addr: object) -> None:
        del addr  # The socket is connected.
        try:
            reply = self.request.CreateReply(packet=data)
            is_authentic = self.request.VerifyReply(reply, data, enforce_ma=self._is_strict)
        except Exception:  # noqa: BLE001  # pyrad raises plain exceptions for some malformed packets.
            is_authentic = False
        if not is_authentic:
            self.has_ignored = True
        elif not self.reply.done():
            self.reply.set_result(reply)

    def error_received(self, exc: Exception) -> None:
        if not self.reply.done():
            self.reply.set_exception(exc)
