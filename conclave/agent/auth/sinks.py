"""Sinks: the files in which the agent leaves each new token for an application.

A token is written plain, wrapped, encrypted, or wrapped and then encrypted. *Wrapped* means that the file has a single-use
token instead, which the application exchanges for the real one at the server.

For encryption, the application writes its public key to the file `dh_path`. Encryption is X25519 with AES-GCM, in the
envelope of Vault Agent. The setting `aad` is the additional authenticated data of AES-GCM.
"""

import json
import logging
import os
import time
from base64 import b64decode, b64encode
from pathlib import Path
from typing import Final, override

from conclave.agent import config, files
from conclave.agent.auth.auto_auth import AutoAuth, wrapping_text
from conclave.agent.errors import AgentError
from conclave.agent.threads import NEVER, Worker
from conclave.agent.upstream import Upstream
from conclave.client.errors import CommandError
from conclave.formats.backoff import backoff_seconds
lazy from conclave.agent.auth.encryption import agree, encrypt

log = logging.getLogger(__name__)

RETRY_SECONDS_MAX: Final = 5.0
"""Short, because an application that has just written its public key is waiting."""


class Sink(Worker):
    """One file for the token. A thread calls `step`, which returns the time of its next call (`agent/threads.py`).

    Raises:
        AgentError: its directory, owner or variable does not exist.
    """

    def __init__(self, settings: config.Sink, auth: AutoAuth, upstream: Upstream) -> None:
        super().__init__()
        self._settings = settings
        self._auth = auth
        self._upstream = upstream
        self._path = Path(settings.config.path)
        self._written = ""  # the last token that was written
        self._failures = 0
        self._their_key = b""  # the application's public key; empty until it is read, and without encryption
        self._aad = os.environ.get(settings.aad_env_var, "") if settings.aad_env_var else settings.aad
        if settings.aad_env_var and not self._aad:
            raise AgentError(f"sink {self._path}: the variable {settings.aad_env_var} is empty")
        if not os.access(self._path.parent, os.W_OK):
            raise AgentError(f"sink {self._path}: its directory does not exist or is not writable")
        files.owner_ids(settings.config.owner, settings.config.group)  # only to reject an unknown name now
        auth.followers.append(self.wake)  # Each change of the token causes a step.

    @property
    def is_complete(self) -> bool:
        """Whether a token was written."""
        return bool(self._written)

    @override
    def step(self) -> float:
        token = self._auth.token
        file = self._settings.config
        if token == self._written:
            return NEVER
        try:
            files.write(self._path, self._content(token), file.mode, file.owner, file.group)
        except CommandError as error:
            log.warning("cannot write the token", extra={"path": file.path, "reason": str(error)})
            self._failures += 1
            return time.time() + backoff_seconds(self._failures, longest_seconds=RETRY_SECONDS_MAX)
        log.info("token written", extra={"path": file.path})
        self._written = token
        self._failures = 0
        return NEVER

    def step_locally(self) -> None:
        """Write the last token when the agent exits, unless it must be wrapped: the server may not respond."""
        if not self._settings.wrap_seconds:
            self.step()

    def _content(self, token: str) -> bytes:
        settings = self._settings
        text = token
        if settings.dh_path and not self._their_key:  # read once: a later file must not redirect the tokens
            self._their_key = _public_key(settings.dh_path)
        if settings.wrap_seconds:
            body = {"token": token}
            text = wrapping_text(
                self._upstream.call("PUT", "sys/wrapping/wrap", token, body, wrap_seconds=settings.wrap_seconds)
            )
        return self._encrypted(text.encode()) if self._their_key else text.encode()

    def _encrypted(self, plaintext: bytes) -> bytes:
        own_key, key = agree(self._their_key, derives=self._settings.derive_key)
        nonce, payload = encrypt(key, plaintext, self._aad.encode())
        envelope = {"curve25519_public_key": own_key, "nonce": nonce, "encrypted_payload": payload}
        return json.dumps({name: b64encode(value).decode() for name, value in envelope.items()}).encode() + b"\n"


def _public_key(path: str) -> bytes:
    try:
        key = b64decode(json.loads(files.read_value(path))["curve25519_public_key"])
    except ValueError, KeyError, TypeError:
        key = b""  # rejected below
    if len(key) != 32:
        raise AgentError(f"{path}: expected JSON with curve25519_public_key, 32 bytes in base64")
    return key
