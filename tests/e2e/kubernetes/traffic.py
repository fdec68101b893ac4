"""Clients that use an API server and its KMS plugin without a pause, and never retry."""

import base64
import collections
import contextlib
import json
import secrets
import threading
from collections.abc import Callable, Iterator

import grpc

from conclave.kubernetes.plugins.kms import EncryptRequest
from tests.e2e.kubernetes.control_plane import WAIT_SECONDS_MAX, ControlPlane, decoded
from tests.e2e.kubernetes.plugins import Plugin
from tests.support.harness import wait_until

SECRETS = "/api/v1/namespaces/default/secrets"
ENCRYPT = "/v2.KeyManagementService/Encrypt"
KMS_SECONDS_MAX = 3
"""The API server's default deadline for a call to the KMS plugin."""


class Traffic:
    """One thread for each client.

    Attributes:
        tokens: a token for each key id that has signed.
        token_ids: the `jti` of every token.
        secrets: the names of the Secrets, in order. Each holds its own name.
    """

    def __init__(self, plane: ControlPlane, kms: Plugin) -> None:
        self.plane, self.kms = plane, kms
        self.tokens: dict[str, str] = {}
        self.token_ids: set[str] = set()
        self.secrets: list[str] = []
        self.failures: list[str] = []
        self._clients = (self._token, self._secret, self._readiness, self._encryption)
        self._counts = collections.Counter[Callable[[], None]]()
        self._ended = threading.Event()

    @contextlib.contextmanager
    def running(self) -> Iterator[Traffic]:
        threads = [threading.Thread(target=self._repeat, args=[client]) for client in self._clients]
        for thread in threads:
            thread.start()
        try:
            self.wait_for_progress()
            yield self
        finally:
            self._ended.set()
            for thread in threads:
                thread.join()

    def wait_for_progress(self, count: int = 10) -> None:
        """Wait until each client has succeeded so many more times."""
        goals = {client: self._counts[client] + count for client in self._clients}
        self.wait_until(lambda: all(self._counts[each] >= goal for each, goal in goals.items()), "the clients go on")

    def wait_until(self, condition: Callable[[], object], what: str) -> None:
        """Wait for a condition, but fail as soon as a request has failed."""
        wait_until(lambda: self.failures or condition(), what, WAIT_SECONDS_MAX, poll_seconds=0.1)
        assert not self.failures

    def _repeat(self, client: Callable[[], None]) -> None:
        while not self._ended.is_set():
            try:
                client()
            except Exception as error:  # noqa: BLE001 - the test's thread reports it
                self.failures.append(f"{client.__name__}: {error!r}")
                return
            self._counts[client] += 1

    def _token(self) -> None:
        status, token = self.plane.request_token()
        assert status == 201, token
        header, claims = decoded(token)
        assert self.plane.user_of(token), f"a new token is rejected: {header}"
        self.tokens[header["kid"]] = token
        self.token_ids.add(claims["jti"])

    def _secret(self) -> None:
        name = secrets.token_hex(8)
        status, text = self.plane.request("POST", SECRETS, {"metadata": {"name": name}, "stringData": {"name": name}})
        assert status == 201, text
        status, text = self.plane.request("GET", f"{SECRETS}/{name}")
        assert status == 200, text
        assert base64.b64decode(json.loads(text)["data"]["name"]).decode() == name
        self.secrets.append(name)

    def _readiness(self) -> None:
        status, text = self.plane.request("GET", "/readyz")
        assert status == 200, text

    def _encryption(self) -> None:
        """Call the plugin as the API server does, whose own calls are too rare to coincide with a fault."""
        with grpc.insecure_channel(f"unix://{self.kms.socket}") as channel:
            request = EncryptRequest(plaintext=secrets.token_bytes(32)).SerializeToString()
            assert b"vault:v" in channel.unary_unary(ENCRYPT)(request, timeout=KMS_SECONDS_MAX)
