"""Automatic seals: the interface of a key service, which encrypts and decrypts one small value: the unseal key.

The unseal key encrypts the root key. With an automatic seal, it is stored as a ciphertext of an external service, such as a
KMS or a hardware security module, so a node can unseal itself. To add a service, subclass `KeyService`, or `BlockingService`
if its library blocks. The node calls `store` and `fetch`, which wrap the subclass's `encrypt` and `decrypt`.

Rules it enforces:

* Every call has a time limit, and none blocks the event loop.
* Every failure is a `SealFailed` with one line that names the seal and the cause.
* A sealed node responds to anyone, so it shows only the kind of a failure. The service's address and message go to the log.
* A ciphertext is used only after the service has decrypted it again. Otherwise, a permission to encrypt without one to
  decrypt would lose all data.
"""

import asyncio
import logging
import os
import re
import threading
import weakref
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Mapping
from concurrent.futures import Future
from hashlib import blake2b
from pathlib import Path
from queue import SimpleQueue
from typing import Any, ClassVar, Final, Protocol

from msgspec import Struct

from conclave.formats.redaction import redacted
from conclave.formats.text import clean_value, decode_text, read_file
from conclave.sdk.connectors.external_calls import external_call
from conclave.sdk.errors import Unavailable
from conclave.sdk.registry import cause_of
from conclave.storage.barrier.seal import StoredKey as StoredKey  # noqa: PLC0414  (part of the contract)

log = logging.getLogger(__name__)

_Call = tuple[Callable[[], Any], Future[Any]]

CALL_SECONDS_MAX: Final = 20.0
"""Limit of one encryption or decryption, including the login."""
NETWORK_SECONDS_MAX: Final = 8
"""The timeout for a vendor's library. It is below `CALL_SECONDS_MAX`, so that the library's own error usually comes first."""
REASON_CHARACTERS_MAX: Final = 500
SECRET_BYTES_MAX: Final = 64 * 1024
"""Limit of a file with a key, a token or a PIN."""
STORED_BYTES_MAX: Final = 64 * 1024
"""Limit of a ciphertext with its key id."""
_KINDS: Final = {
    "the certificate is not trusted": "certificate",
    "no response in time": "within|timed? ?out|deadline",
    "connection refused": "connection refused",
    "the service is unreachable": "connect|resolve|name or service|unreachable",
    "the token rejected the PIN": r"\bpin\b",
    "permission denied": r"returned 40[13]|denied|forbidden|unauthori|unauthenti|credential|authenticat",
    "the key was not found": "not ?found|no such|no suitable|returned 404",
    "the service is unavailable": r"returned 5\d\d|unavailable|sealed",
}
"""The public text for each kind of failure, with a regular expression for the error's message. The first match counts."""


class SealFailed(Unavailable):
    """An automatic seal does not work; the message says why."""


class SealFailedInPublic(SealFailed):
    """A failure for clients without a token: `messages` has its kind, and `str` its cause, for the log."""

    def __init__(self, kind: str, cause: str) -> None:
        super().__init__(kind)
        self._cause = cause

    def __str__(self) -> str:
        return self._cause


class Block(Protocol):
    """A `seal` block of the configuration."""

    @property
    def type(self) -> str:
        """Its label."""


class SealBlock(Struct, frozen=True):
    """The block of a plugin's seal, which its class is called with.

    Attributes:
        settings: those of the class's `keys` that the block sets. Read secrets with `secret_text` or `secret_bytes`.
    """

    type: str
    settings: Mapping[str, str]

    def __repr__(self) -> str:
        return f'seal "{self.type}"'  # the settings may be secret


class KeyService(ABC):
    """One key in an external system.

    Args:
        location: the settings that identify the key; no secrets.

    Attributes:
        fingerprint: a hash of the type and the location. It tells two seals of one type apart, during a migration from one
            to the other.
    """

    keys: ClassVar[tuple[str, ...]] = ()
    """The keys of a plugin's block; others are rejected."""

    def __init__(self, block: Block, *location: str) -> None:
        self.type = block.type
        self.fingerprint = blake2b("\0".join((block.type, *location)).encode(), digest_size=16).digest()

    async def store(self, unseal_key: bytes) -> StoredKey:
        """Encrypt an unseal key, and check that the service decrypts it.

        Raises:
            SealFailed: one of the two failed.
        """
        stored = await self._bounded("encrypt", self._encrypted(unseal_key))
        if await self.fetch(stored) != unseal_key:
            raise SealFailed(f'seal "{self.type}" decrypts its own ciphertext to a different value')
        return stored

    async def fetch(self, stored: StoredKey) -> bytes:
        """Decrypt an unseal key.

        Raises:
            SealFailed: the service cannot be reached, or rejects.
        """
        return await self._bounded("decrypt", self._decrypted(stored))

    def in_public(self, error: SealFailed) -> SealFailed:
        """Return a failure of `fetch` without the addresses, accounts and names of keys that it may quote."""
        kinds = (kind for kind, words in _KINDS.items() if re.search(words, str(error), re.IGNORECASE))
        kind = next(kinds, "the service fails")
        return SealFailedInPublic(f'seal "{self.type}" cannot decrypt: {kind}; the log has the details', str(error))

    async def run(self) -> None:
        """Run `maintain`; its failure is logged, and the node goes on."""
        try:
            await self.maintain()
        except (Exception, SystemExit) as error:  # noqa: BLE001  # the edge of a plugin
            fields = {"seal": self.type, "reason": cause_of(error)}
            log.error("a seal has stopped renewing its credentials", extra=fields)  # noqa: TRY400  (one line)

    async def maintain(self) -> None:  # noqa: B027  # most services need nothing
        """Keep the credentials valid while the node runs."""

    async def cluster_id(self) -> str:
        """Return the id of the service's cluster; empty if it is no Vault-compatible server, or does not show it."""
        return ""

    @abstractmethod
    async def encrypt(self, plaintext: bytes) -> tuple[str, bytes]:
        """Return the id of the key's newest version, and the ciphertext."""

    @abstractmethod
    async def decrypt(self, stored: StoredKey) -> bytes:
        """Return the plaintext."""

    async def _encrypted(self, plaintext: bytes) -> StoredKey:
        match await self.encrypt(plaintext):
            case (str(key_id), bytes(ciphertext)) if 0 < len(ciphertext) <= STORED_BYTES_MAX - len(key_id.encode()):
                if plaintext in ciphertext:
                    raise SealFailed("its ciphertext contains the unseal key in clear")
                return StoredKey(ciphertext, key_id, self.fingerprint)
        raise SealFailed(f"it returns no key id and ciphertext of at most {STORED_BYTES_MAX >> 10} KiB")

    async def _decrypted(self, stored: StoredKey) -> bytes:
        plaintext: object = await self.decrypt(stored)
        if not isinstance(plaintext, bytes):
            raise SealFailed(f"it returns {type(plaintext).__name__} instead of bytes")
        return plaintext

    async def _bounded[T](self, action: str, work: Awaitable[T]) -> T:
        """Await `work` within the time limit, and turn every failure into a `SealFailed` that names the seal."""
        try:
            async with external_call("seal", action), asyncio.timeout(CALL_SECONDS_MAX):
                return await work
        except TimeoutError:
            reason = f"no response within {CALL_SECONDS_MAX:g} seconds"
        except SystemExit as error:  # A plugin that calls `sys.exit` must not end the node.
            reason = cause_of(error)
        except Exception as error:  # noqa: BLE001  # the edge of vendors' libraries, whose errors have no common base
            reason = " ".join(redacted(str(error)).split())[:REASON_CHARACTERS_MAX] or type(error).__name__
        raise SealFailed(f'seal "{self.type}" cannot {action}: {reason}')


class BlockingService(KeyService):
    """A service with a blocking library. It has one thread, so that calls that hang cannot use up the node's threads."""

    def __init__(self, block: Block, *location: str) -> None:
        super().__init__(block, *location)
        self._calls: SimpleQueue[_Call | None] = SimpleQueue()
        self._has_thread = False

    @abstractmethod
    def encrypt_blocking(self, plaintext: bytes) -> tuple[str, bytes]:
        """Do the work of `encrypt`, in the thread."""

    @abstractmethod
    def decrypt_blocking(self, stored: StoredKey) -> bytes:
        """Do the work of `decrypt`, in the thread."""

    async def encrypt(self, plaintext: bytes) -> tuple[str, bytes]:
        return await self._in_thread(lambda: self.encrypt_blocking(plaintext))

    async def decrypt(self, stored: StoredKey) -> bytes:
        return await self._in_thread(lambda: self.decrypt_blocking(stored))

    async def _in_thread[T](self, work: Callable[[], T]) -> T:
        if not self._has_thread:
            # A daemon, unlike an executor's threads: a call that hangs must not keep the process from ending.
            threading.Thread(target=_serve, args=(self._calls,), name="seal", daemon=True).start()
            weakref.finalize(self, self._calls.put, None)  # When this service is collected, None ends its thread.
            self._has_thread = True
        result: Future[T] = Future()
        self._calls.put((work, result))
        return await asyncio.wrap_future(result)


def _serve(calls: SimpleQueue[_Call | None]) -> None:
    while (call := calls.get()) is not None:
        _run(*call)
        del call  # It refers to the service. Kept while waiting, it would keep the service, and so this thread, alive.


def _run[T](work: Callable[[], T], result: Future[T]) -> None:
    if result.set_running_or_notify_cancel():
        try:
            result.set_result(work())
        except BaseException as error:  # noqa: BLE001  # the caller handles it
            result.set_exception(error)


def silence(*loggers: str) -> None:
    """Keep libraries out of the log: at debug level, they print requests with the unseal key."""
    for name in loggers:
        logging.getLogger(name).setLevel(logging.CRITICAL)


def secret_bytes(value: str) -> bytes:
    """Return a configured secret: the content of `file://PATH` or `env://NAME`, or else the value itself.

    Raises:
        TextError: the file cannot be read.
        SealFailed: the variable is not set.
    """
    if value.startswith("file://"):
        return read_file(Path(value.removeprefix("file://")), SECRET_BYTES_MAX)
    if value.startswith("env://"):
        name = value.removeprefix("env://")
        if name not in os.environ:
            raise SealFailed(f"the variable {name} is not set")
        return os.fsencode(os.environ[name])
    return os.fsencode(value)


def secret_text(value: str, key: str) -> str:
    """Return `secret_bytes` as a string without surrounding white space; `key` names it in errors."""
    return clean_value(decode_text(secret_bytes(value), key))


def secret_header(value: str, key: str) -> str:
    """Return `secret_text` for an HTTP header. Libraries would quote an invalid value in their message."""
    text = secret_text(value, key)
    if not (text.isascii() and text.isprintable()):
        raise SealFailed(f"{key} must be one line of ASCII characters")
    return text
