"""`seal "transit"`: a key in the transit engine of another server.

That server encrypts and decrypts this cluster's unseal key, so that nodes can unseal automatically. `KeyService` in
`sdk/seals.py` documents the methods.

Calls are rare. Each reads the token and the certificates again, so that replaced files need no restart.
"""

import asyncio
import base64
import contextlib
import logging
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final
from urllib.parse import quote

from msgspec import Struct

from conclave.config.seals import TransitSeal
from conclave.formats.backoff import backoff_seconds
from conclave.formats.pem import certificates, private_key
from conclave.formats.text import TextError, read_file
from conclave.sdk.connectors.http_client import HttpClient, HttpSettings, Reply, check_address
from conclave.sdk.errors import Unavailable
from conclave.sdk.seals import KeyService, SealFailed, secret_header
from conclave.storage.barrier.seal import StoredKey

log = logging.getLogger(__name__)

RENEW_SECONDS_MIN: Final = 0.5
RENEW_SECONDS_MAX: Final = 600.0
"""The longest pause between renewals: the token's file may get a token with a shorter life."""


class _Data(Struct, frozen=True):
    ciphertext: str = ""
    plaintext: bytes = b""


class _Auth(Struct, frozen=True):
    lease_duration: int = 0


class _Response(Struct, frozen=True):
    data: _Data | None = None
    auth: _Auth | None = None
    errors: tuple[str, ...] = ()
    cluster_id: str = ""


class _BadRequest(SealFailed):
    """The server returned 400."""


class Transit(KeyService):
    """One transit key."""

    def __init__(self, block: TransitSeal) -> None:
        self._block = block
        self._address = check_address(block.url, "address")
        self._mount = block.mount_path.strip("/")
        # The arguments after `block` identify the key.
        super().__init__(block, self._address, block.namespace.strip("/"), self._mount, block.key_name)

    async def encrypt(self, plaintext: bytes) -> tuple[str, bytes]:
        data = await self._use_key("encrypt", {"plaintext": base64.b64encode(plaintext).decode()})
        _, _, after_prefix = data.ciphertext.partition(":")  # The ciphertext is "vault:v1:…".
        version, _, _ = after_prefix.partition(":")
        return self._block.key_id_prefix + version, data.ciphertext.encode()

    async def decrypt(self, stored: StoredKey) -> bytes:
        return (await self._use_key("decrypt", {"ciphertext": stored.ciphertext.decode()})).plaintext

    async def cluster_id(self) -> str:
        """Return the id in the server's seal status; "" if that path fails, as when a proxy hides it."""
        reply = await self._bounded("read the server's status", self._call("GET", "sys/seal-status"))
        return reply.read(_Response).cluster_id if reply.is_success else ""

    async def maintain(self) -> None:
        if self._block.token and not self._block.disable_renewal:
            await keep_renewed(lambda: self._bounded("renew its token", self._renew()), "cannot renew the seal's token")

    async def _renew(self) -> int:
        """Return the token's new lifetime in seconds; 0 if it is not renewable."""
        try:
            auth = (await self._post("auth/token/renew-self", {})).auth
        except _BadRequest:
            return 0
        return auth.lease_duration if auth else 0

    async def _use_key(self, action: str, fields: dict[str, str]) -> _Data:
        data = (await self._post(f"{self._mount}/{action}/{self._block.key_name}", fields)).data
        if data is None:
            raise SealFailed(f"{self._address} has no transit engine at {self._mount}/")
        return data

    async def _call(self, method: str, path: str, fields: dict[str, str] | None = None) -> Reply:
        settings, headers = await asyncio.to_thread(lambda: (self._settings(), self._headers()))
        async with contextlib.aclosing(HttpClient(settings)) as client:
            return await client.call(method, f"/v1/{quote(path)}", fields, headers=headers)

    async def _post(self, path: str, fields: dict[str, str]) -> _Response:
        reply = await self._call("PUT", path, fields)
        response = reply.read(_Response) if reply.body else _Response()
        if not reply.is_success:
            failure = _BadRequest if reply.status == 400 else SealFailed
            raise failure(f"{self._address} returned {reply.status}: {'; '.join(response.errors) or reply.reason}")
        return response

    def _headers(self) -> dict[str, str]:
        token = secret_header(self._block.token, "token")
        headers = {"X-Vault-Token": token, "X-Vault-Namespace": self._block.namespace, "X-Vault-Request": "true"}
        return {name: value for name, value in headers.items() if value}

    def _settings(self) -> HttpSettings:
        block = self._block
        authorities = key_and_certificate = ""
        if block.tls_ca_cert:
            authorities = certificates(_pem(block.tls_ca_cert), "tls_ca_cert")
        if block.tls_client_cert:
            key = _client_key(block.tls_client_key or block.tls_client_cert)
            key_and_certificate = f"{key}\n{certificates(_pem(block.tls_client_cert), 'tls_client_cert')}"
        return HttpSettings(
            self._address,
            authorities,
            key_and_certificate,
            is_insecure=bool(block.tls_skip_verify),
            server_name=block.tls_server_name,
        )


def _client_key(value: str) -> str:
    try:
        content = _pem(value)
    except TextError:  # the message would quote the value, which may be an encoded key
        raise SealFailed("tls_client_key must be a readable file, or PEM text") from None
    return private_key(content, "tls_client_key")


def _pem(value: str) -> bytes:
    """Return the content of the file that a setting names, or the setting itself if it is PEM text.

    If PEM text were taken for a file's name, the error about the missing file would quote it, and it may be a key.
    """
    return value.encode() if "-----BEGIN" in value else read_file(Path(value))


async def keep_renewed(renew: Callable[[], Awaitable[int]], warning: str) -> None:
    """Renew a token after each third of its lifetime. After a failure, retry within a tenth of its lifetime.

    Args:
        renew: returns the token's new lifetime in seconds; 0 if it is not renewable. It is then called again after
            `RENEW_SECONDS_MAX`.
        warning: the log message for a failure.
    """
    failures = lifetime_seconds = 0
    while True:
        try:
            lifetime_seconds = await renew()
        except Unavailable as error:
            log.warning(warning, extra={"reason": str(error)})
            failures = failures + 1
            longest_seconds = (lifetime_seconds or RENEW_SECONDS_MAX) / 10
            pause_seconds = backoff_seconds(
                failures, first_seconds=2 * RENEW_SECONDS_MIN, longest_seconds=longest_seconds
            )
        else:
            pause_seconds = lifetime_seconds / 3 or RENEW_SECONDS_MAX
            failures = 0
        await asyncio.sleep(min(max(pause_seconds, RENEW_SECONDS_MIN), RENEW_SECONDS_MAX))
