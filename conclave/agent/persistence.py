"""Hands the token and the leases to the next agent in a pod: from the init container to the sidecar.

Without that, the sidecar would log in again, and get other dynamic secrets than the init container. So an agent saves its
state in a file whenever the state changes, and the next agent restores it at its start.

The file is a version byte, a nonce, and JSON under AES-GCM, with the version byte as associated data. Its key is derived from
the service account's token, and is not stored.
"""

import logging
import threading
import time
from pathlib import Path
from typing import Final, override

import msgspec
from msgspec import Struct

from conclave.agent import files
from conclave.agent.auth.auto_auth import AutoAuth
from conclave.agent.auth.encryption import decrypt, derive, encrypt
from conclave.agent.config import Persist
from conclave.agent.errors import AgentError
from conclave.agent.leases import Lease
from conclave.agent.proxy.cache import Cache, Entry
from conclave.agent.templates.queries import Query, Result
from conclave.agent.templates.sources import Sources
from conclave.agent.threads import Worker

log = logging.getLogger(__name__)

FILE_NAME: Final = "conclave-agent-cache"
SAVE_SECONDS: Final = 1.0
"""How often to look for changes."""
_VERSION: Final = b"\x01"


class _State(Struct, frozen=True):
    token: str  # of auto-auth, like the accessor and the lease; empty if there is none
    accessor: str
    lease: Lease | None
    results: list[tuple[Query, Result]]  # the leased secrets that templates have fetched with that token
    entries: list[Entry]  # of the proxy's cache


class Persistence(Worker):
    """Restores the state at the start, and saves its changes. As a `Worker`, it has a thread that repeats `step`."""

    def __init__(self, settings: Persist, auth: AutoAuth | None, sources: Sources | None, cache: Cache) -> None:
        super().__init__()
        self._settings = settings
        self._auth = auth
        self._sources = sources
        self._cache = cache
        self._path = Path(settings.path) / FILE_NAME
        self._is_saving = True
        self._saved: tuple[bytes, _State] | None = None  # the key and the state of the last write
        self._fault = ""  # the last one that was logged
        self._lock = threading.Lock()

    def restore(self) -> None:
        """Take over the state in the file, if there is one.

        Unless `keep_after_import` is set, the file is then deleted, and this agent saves no new one.

        Raises:
            AgentError: it cannot be used, and `exit_on_err` is set.
        """
        try:
            key = self._key()
            content = self._path.read_bytes()
            state = msgspec.json.decode(decrypt(key, content.removeprefix(_VERSION), _VERSION), type=_State)
            if not self._settings.keep_after_import:
                self._path.unlink()
                self._is_saving = False
        except FileNotFoundError:
            return
        except (AgentError, OSError, msgspec.DecodeError) as error:
            self._fail(error)
            return
        if self._auth and state.token:
            self._auth.resume(state.token, state.accessor, state.lease)
            # Auto-auth has no token now if the saved one has expired or was revoked. Its leases are then of no use.
            if self._sources and self._auth.token:
                self._sources.resume(state.results)
        self._cache.resume(state.entries)
        log.info("restored the persistent cache")

    @override
    def step(self) -> float:
        # The lock is needed because the main thread also calls this, once, at the exit.
        with self._lock:
            try:
                if self._is_saving:
                    self._save()
            except AgentError as error:
                self._fail(error)
        return time.time() + SAVE_SECONDS

    def _save(self) -> None:
        key = self._key()
        state = self._current_state()
        if (key, state) != self._saved:  # The key changes when Kubernetes replaces the service account's token.
            # Responses may contain `json_text.Literal`, a subclass of float that msgspec encodes only through the hook.
            nonce, ciphertext = encrypt(key, msgspec.json.encode(state, enc_hook=float), _VERSION)
            files.write(self._path, _VERSION + nonce + ciphertext, 0o600)
            self._saved = (key, state)

    def _current_state(self) -> _State:
        auth = self._auth
        return _State(
            token=auth.token if auth else "",
            accessor=auth.accessor if auth else "",
            lease=auth.lease if auth else None,
            results=self._sources.leased() if self._sources else [],
            entries=self._cache.entries(),
        )

    def _key(self) -> bytes:
        token = files.read_value(self._settings.service_account_token_file)
        return derive(token.encode(), salt=b"", info=FILE_NAME.encode())

    def _fail(self, error: Exception) -> None:
        """Raise `AgentError` with `exit_on_err`. Otherwise log the error, unless it repeats the last one, and return."""
        fault = f"persistent cache {self._path}: {error}"
        if self._settings.exit_on_err:
            raise AgentError(fault)
        if fault != self._fault:
            self._fault = fault
            log.warning("cannot use the persistent cache", extra={"reason": fault})
