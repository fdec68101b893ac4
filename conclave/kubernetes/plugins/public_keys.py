"""The signer's public keys: in memory, refreshed from the vault, and copied to a file.

The *signer* is the plugin that has Kubernetes' service account tokens signed by the *vault*, a Conclave cluster
(`signer.py`). Kubernetes' API server verifies those tokens itself, with public keys that it gets from the plugin.

Anybody can make the API server fetch the keys, by sending a token with an unknown key id. And the API server exits
if its first fetch fails. So a fetch never depends on the vault once there are keys, and the file provides them
after a restart.

A *fetch* is the API server's call to this plugin (`PublicKeys.current`). A *refresh* is the plugin's request to the vault.
A fetch asks for a refresh, waits briefly for it, and then returns the keys in memory.
"""

import base64
import hashlib
import logging
import threading
import time
from pathlib import Path
from typing import Annotated, Final, override

import msgspec
from msgspec import Meta, Struct

from conclave.agent import files
from conclave.agent.errors import AgentError
from conclave.agent.metrics import Metrics
from conclave.agent.threads import NEVER, Worker
from conclave.client.errors import CommandError
from conclave.formats.backoff import backoff_seconds
from conclave.kubernetes.plugins.vault import Vault

log = logging.getLogger(__name__)

RETRY_SECONDS_MAX: Final = 2.0
FRESH_SECONDS: Final = 1.0
"""Fetches cause at most one refresh in this time."""
REFRESH_WAIT_SECONDS_MAX: Final = 0.25
"""How long such a fetch waits for the refresh. Another API server may already have signed with a new key."""
FIRST_WAIT_SECONDS_MAX: Final = 2.0
"""How long fetches wait for the first refresh: the file may have keys that an emergency rotation has removed."""


class Key(Struct, frozen=True):
    key_id: str
    public_key: str
    exclude_from_oidc_discovery: bool = False

    def __post_init__(self) -> None:
        digest = base64.urlsafe_b64encode(hashlib.sha256(self.der).digest(), padded=False).decode()
        if digest != self.key_id:
            raise ValueError("the key does not match its id")

    @property
    def der(self) -> bytes:
        """The SubjectPublicKeyInfo."""
        return base64.b64decode("".join(line for line in self.public_key.splitlines() if not line.startswith("-")))


class KeySet(Struct, frozen=True):
    """The part of the engine's response that the API server needs, within the limits that it accepts."""

    keys: Annotated[tuple[Key, ...], Meta(min_length=1)]
    max_token_seconds: Annotated[int, Meta(ge=600, lt=1 << 32)] = msgspec.field(name="max_token_ttl")
    refresh_seconds: Annotated[int, Meta(ge=1, lt=1 << 32)] = msgspec.field(name="refresh_hint")


class PublicKeys(Worker):
    """The newest known keys; for any thread. `path` is that of the engine's keys, and `file` may be empty.

    Attributes:
        fetched_at: when the vault last returned them; after a start, when the file was written.
    """

    def __init__(self, vault: Vault, path: str, file: str, metrics: Metrics) -> None:
        super().__init__()
        self.fetched_at = 0.0
        self._vault = vault
        self._path = path
        self._file = file
        self._metrics = metrics
        self._known: KeySet | None = None
        self._failure = "the keys have not been read yet"
        self._failures = 0
        self._file_failure = ""
        self._refreshing = threading.Lock()  # held during a refresh
        self._refreshed = threading.Condition()  # notified after a successful one
        self._refreshes = 0  # counts the successful ones
        # A fetch asks for a refresh only if `_asked_at` is at least `FRESH_SECONDS` ago, and `_wait_until` has passed.
        # `_wait_until` is the deadline that all fetches share for that refresh. These events set the two times:
        #
        #   event                          _asked_at    _wait_until
        #   the start                      now          now + FIRST_WAIT_SECONDS_MAX
        #   a fetch asks for a refresh     now          now + REFRESH_WAIT_SECONDS_MAX
        #   a refresh succeeds             now          0, so that no fetch waits
        self._asked_at = time.monotonic()
        self._wait_until = self._asked_at + FIRST_WAIT_SECONDS_MAX
        metrics.add_counter("keys.refresh.failure", "Failures to read the keys from the vault.")
        metrics.add_counter("keys.file.failure", "Failures to read or write the keys file.")
        metrics.add_gauge("keys.count", "Public keys in memory.", lambda: len(self._known.keys) if self._known else 0)
        metrics.add_gauge("keys.timestamp", "When the keys were read, in seconds since 1970.", lambda: self.fetched_at)
        self._read_file()

    def current(self, deadline: float) -> KeySet:
        """Return the keys; wait for the first ones until a deadline of `time.monotonic`.

        Raises:
            AgentError: neither the vault nor the file has provided any.
        """
        with self._refreshed:
            now = time.monotonic()
            refreshes = self._refreshes
            if now >= max(self._asked_at + FRESH_SECONDS, self._wait_until):
                self._asked_at = now
                self._wait_until = now + REFRESH_WAIT_SECONDS_MAX
                self.wake()  # The worker's thread then refreshes the keys, in `step`.
            # Wait briefly for the next refresh, if it can succeed. After `_wait_until`, this returns at once.
            if not self._vault.is_down:
                self._refreshed.wait_for(lambda: self._refreshes > refreshes, min(self._wait_until, deadline) - now)
            # Without any keys, wait for the rest of the caller's time.
            self._refreshed.wait_for(lambda: self._known or self._vault.is_closed, deadline - time.monotonic())
        if self._known is None:
            raise AgentError(f"the plugin has no public keys: {self._vault.problem() or self._failure}")
        return self._known

    def ensure(self, key_id: str, deadline: float) -> bool:
        """Refresh the keys if this one is not among them; return whether it is now.

        Raises:
            AgentError: the refresh failed.
        """
        if self._has(key_id):
            return True
        if not self._refreshing.acquire(timeout=max(deadline - time.monotonic(), 0)):
            raise AgentError("the vault has not returned the public keys in time")
        try:
            if not self._has(key_id):
                self._refresh(deadline)
        finally:
            self._refreshing.release()
        return self._has(key_id)

    def problem(self) -> str:
        """Say why the last refresh failed; "" if it succeeded."""
        return self._failure

    def close(self) -> None:
        """End the waits for the first keys; after the vault is closed."""
        with self._refreshed:
            self._refreshed.notify_all()

    @override
    def step(self) -> float:
        # The worker's thread calls this again at the returned Unix time, or earlier after `wake`.
        try:
            with self._refreshing:  # an older response must not replace a newer one
                return time.time() + self._refresh(deadline=NEVER).refresh_seconds
        except CommandError as error:
            self._metrics.count("keys.refresh.failure")
            if self._failures % 30 == 0:  # the first failure, and then about once a minute
                log.warning("cannot refresh the keys", extra={"reason": str(error)})
            self._failure = str(error)
            self._failures += 1
            return time.time() + backoff_seconds(self._failures, longest_seconds=RETRY_SECONDS_MAX)

    def _has(self, key_id: str) -> bool:
        return self._known is not None and any(key.key_id == key_id for key in self._known.keys)

    def _refresh(self, deadline: float) -> KeySet:
        try:
            found = msgspec.convert(self._vault.call("GET", self._path, deadline=deadline), KeySet)
        except msgspec.ValidationError as error:
            raise AgentError(f"GET {self._path}: not the keys of a configured signer: {error}") from error
        if found != self._known:
            log.info("keys changed", extra={"key_ids": ",".join(key.key_id for key in found.keys)})
        # The file comes first. Once a key is in `_known`, the signer issues tokens with it (`ensure`), and those must still
        # be verified after a restart.
        self._write_file(found)
        with self._refreshed:
            self._known = found
            self.fetched_at = time.time()
            self._failure = ""
            self._failures = 0
            self._refreshes += 1
            self._asked_at = time.monotonic()
            self._wait_until = 0.0
            self._refreshed.notify_all()
        return found

    def _read_file(self) -> None:
        if not self._file:
            return
        try:
            modified_at = Path(self._file).stat().st_mtime
            self._known = msgspec.json.decode(files.read_text(self._file), type=KeySet)
            self.fetched_at = modified_at
        except FileNotFoundError:
            return
        except (CommandError, OSError, RecursionError, msgspec.DecodeError) as error:
            self._metrics.count("keys.file.failure")
            log.warning("ignoring the keys file", extra={"path": self._file, "reason": str(error)})

    def _write_file(self, keys: KeySet) -> None:
        """Bring the file up to date. Signing goes on without it, because a full disk must not stop the cluster."""
        if not self._file:
            return
        try:
            content = msgspec.json.format(msgspec.json.encode(keys)) + b"\n"
            files.write(Path(self._file), content, 0o600, creates_directories=True)
            self._file_failure = ""
        except CommandError as error:
            self._metrics.count("keys.file.failure")
            if str(error) != self._file_failure:
                log.warning("cannot save the keys", extra={"reason": str(error)})
            self._file_failure = str(error)
