"""The plugin "transit" of `sys/external-keys`: keys in the transit engine of another server.

`Transit` translates each `Call`, one operation with a key (`calls.py`), into a request to that engine.

An HTTP call costs both servers more than a signature. So signatures that wait for one key share the next call, as a *batch*.
The first caller starts the batch's task. Others add their messages while that task waits for its turn, or for the batch to
grow. The task then sends all messages, and each caller takes the result at its own position.
"""

import asyncio
import base64
from collections.abc import Coroutine
from contextvars import Context
from typing import Any, Final, NamedTuple, override
from urllib.parse import quote
from weakref import WeakValueDictionary

from msgspec import Struct, structs

from conclave.sdk.connectors.http_client import REASON_CHARACTERS_MAX, ConnectionLost, HttpClient, HttpSettings
from conclave.sdk.errors import InvalidRequest, RequestError, Unavailable
from conclave.system.lifecycle.external_keys.calls import CALL_SECONDS_MAX, Call, Holder, KeySettings
from conclave.system.lifecycle.external_keys.limits import Forbidden
from conclave.system.lifecycle.external_keys.settings import Settings
from conclave.system.lifecycle.seals.transit import keep_renewed

BATCHES_MAX: Final = 2
"""Simultaneous calls with the same key and parameters. With one, a lost connection would stop them all."""
BATCH_INPUTS_MAX: Final = 64
"""Limit of the messages in a batch. A further one starts a new batch."""
GATHERED_INPUTS_MAX: Final = 32
"""A batch of this size does not wait to grow further, because reads wait while its callers store their results."""
BATCHED_BYTES_MAX: Final = 16 * 1024
"""A longer message gets a call of its own."""
_DEFAULT_ADDRESS: Final = "https://127.0.0.1:8200"
_UNEXPECTED: Final = "the response is not that of a transit engine"


class _Version(Struct, frozen=True):
    public_key: str = ""


class _Data(Struct, frozen=True):
    signature: str = ""
    ciphertext: str = ""
    plaintext: bytes | None = None
    error: str = ""
    batch_results: tuple[_Data, ...] = ()
    keys: dict[str, _Version | int | str] = {}
    derived: bool = False


class _Auth(Struct, frozen=True):
    lease_duration: int = 0


class _Response(Struct, frozen=True):
    data: _Data | None = None
    auth: _Auth | None = None
    errors: tuple[str, ...] = ()


type _Results = tuple[_Data, ...] | RequestError


class _Batch(NamedTuple):
    """Messages for one call. Callers add to `inputs` until `task` sends them; its results have the same order."""

    inputs: list[bytes]
    task: asyncio.Task[_Results]


class Transit(Holder):
    """The client of one transit engine. Its connections stay open between calls."""

    def __init__(self, settings: Settings) -> None:
        self._address = (settings.address or _DEFAULT_ADDRESS).strip()
        self._mount = (settings.mount_path or "transit").strip("/")
        headers = {"X-Vault-Token": settings.token, "X-Vault-Namespace": settings.namespace, "X-Vault-Request": "true"}
        self._headers = {name: value.strip() for name, value in headers.items() if value}
        self._client = HttpClient(
            HttpSettings(
                self._address,
                authorities_pem=settings.tls_ca_cert_bytes or "",
                certificate_pem="\n".join(
                    filter(None, (settings.tls_client_cert_bytes, settings.tls_client_key_bytes))
                ),
                is_insecure=bool(settings.tls_skip_verify),
                server_name=settings.tls_server_name or "",
            )
        )
        self._batches: dict[Call, _Batch] = {}  # not sent yet, by the `kind` of `_open_batch`
        self._semaphores: WeakValueDictionary[Call, asyncio.Semaphore] = WeakValueDictionary()
        self._tasks: set[asyncio.Task[Any]] = set()
        self._renewal: asyncio.Task[None] | None = None

    @override
    async def call(self, call: Call) -> bytes:
        key = call.key
        fields = {"associated_data": call.associated_data} if call.associated_data else {}
        match call.action:
            case "check":
                await self._send("auth/token/lookup-self")
                return b""
            case "public_key":
                return await self._public_key(key)
            case "sign":
                return await self._sign(call)
            case "encrypt":
                data = await self._use("encrypt", key, {**fields, "plaintext": call.data, "key_version": key.version})
                return _decoded(data.ciphertext.removeprefix(_prefix(key)))
            case "decrypt":
                ciphertext = _prefix(key) + base64.b64encode(call.data).decode()
                data = await self._use("decrypt", key, {**fields, "ciphertext": ciphertext})
                if data.plaintext is None:
                    raise Unavailable(_UNEXPECTED)
                return data.plaintext

    async def _public_key(self, key: KeySettings) -> bytes:
        data = await self._use("keys", key)
        version = data.keys.get(str(key.version))
        if version is None:
            raise Unavailable(f'the transit key "{key.name}" has no version {key.version}')
        if data.derived:
            raise InvalidRequest("a derived transit key cannot be an external key")
        if not isinstance(version, _Version) or not version.public_key:  # A symmetric key has none.
            return b""
        is_pem = version.public_key.startswith("-")
        return version.public_key.encode() if is_pem else _decoded(version.public_key)

    async def _sign(self, call: Call) -> bytes:
        inputs, task = self._open_batch(call)
        position = len(inputs)
        inputs.append(call.data)
        results = await asyncio.shield(task)  # The batch must go on for the others if this caller is cancelled.
        if isinstance(results, RequestError):  # Each caller raises its own copy of the shared error.
            raise type(results)(*results.messages)
        if len(results) != len(inputs):
            raise Unavailable(_UNEXPECTED)
        if error := results[position].error:
            raise Unavailable(f"{self._address} does not sign: {error[:REASON_CHARACTERS_MAX]}")
        return _decoded(results[position].signature.removeprefix(_prefix(call.key)))

    def _open_batch(self, call: Call) -> _Batch:
        """Return the unsent batch that a call can join, or start one.

        Calls of one *kind* differ only in their message. A long message stays part of its kind, so it joins no others.
        """
        kind = structs.replace(call, data=b"") if len(call.data) <= BATCHED_BYTES_MAX else call
        batch = self._batches.get(kind)
        if batch is None or len(batch.inputs) >= BATCH_INPUTS_MAX:
            inputs: list[bytes] = []
            batch = self._batches[kind] = _Batch(inputs, self._spawn(self._sign_batch(kind, inputs)))
        return batch

    async def _sign_batch(self, kind: Call, inputs: list[bytes]) -> _Results:
        """Send a batch, and return its results.

        An error is returned instead of raised. All callers may have given up, and asyncio logs an exception that nobody gets.
        """
        try:
            async with (
                asyncio.timeout(CALL_SECONDS_MAX),
                self._semaphores.setdefault(kind, asyncio.Semaphore(BATCHES_MAX)),
            ):
                await _gather(inputs)
                self._end_batch(kind, inputs)
                data = await self._use("sign", kind.key, _signing_fields(kind, inputs))
                return data.batch_results or (data,)  # A single message is sent as a plain request.
        except TimeoutError:
            self._end_batch(kind, inputs)
            return Unavailable(f"{self._address} does not respond in time")
        except RequestError as error:
            return error

    def _end_batch(self, kind: Call, inputs: list[bytes]) -> None:
        """Let no further call join a batch. If it was full, a newer one may have taken its place already."""
        if kind in self._batches and self._batches[kind].inputs is inputs:
            del self._batches[kind]

    async def _use(self, action: str, key: KeySettings, fields: dict[str, Any] | None = None) -> _Data:
        data = (await self._send(f"{self._mount}/{action}/{key.name}", fields)).data
        if data is None:
            raise Unavailable(_UNEXPECTED)
        return data

    async def _send(self, path: str, fields: dict[str, Any] | None = None) -> _Response:
        method = "GET" if fields is None else "PUT"
        api_path = f"/v1/{quote(path)}"
        try:
            reply = await self._client.call(method, api_path, fields, headers=self._headers)
        except ConnectionLost:  # The server may have closed a kept connection. Each of these calls can be repeated.
            reply = await self._client.call(method, api_path, fields, headers=self._headers)
        if 300 <= reply.status < 400:
            raise Unavailable(f"{self._address} redirects, but the token goes to no other address; use the active node")
        response = reply.read(_Response) if reply.body else _Response()
        # A batch with an error status can still have a result for each message, which `_sign` checks.
        if reply.is_success or (response.data and response.data.batch_results):
            return response
        said = " ".join("; ".join(response.errors).split()) or reply.reason
        # OpenBao has the status 400 for a key that is gone, and 500 for a bad input to RSA.
        is_bad_input = (reply.status == 400 and "not found" not in said) or "crypto/rsa" in said
        message = f"{self._address} returned {reply.status} for {path}: {said[:REASON_CHARACTERS_MAX]}"
        if is_bad_input:
            raise InvalidRequest(message)
        if reply.status == 403:
            raise Forbidden(message)
        raise Unavailable(message)

    @override
    def keep_credentials(self) -> None:
        if self._renewal is None:
            self._renewal = self._spawn(keep_renewed(self._renew, "cannot renew the token of external keys"))

    async def _renew(self) -> int:
        """Renew the token, and return its new lifetime in seconds; 0 if it is not renewable."""
        try:
            auth = (await self._send("auth/token/renew-self", {})).auth
        except InvalidRequest:  # It is not renewable.
            return 0
        return auth.lease_duration if auth else 0

    def _spawn[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        task = asyncio.create_task(work, context=Context())  # without the deadline of the current request
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    @override
    async def aclose(self) -> None:
        if self._renewal is not None:
            self._renewal.cancel()
        await self._client.aclose()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._client.aclose()  # A task may just have been opening the client during the first close.


async def _gather(inputs: list[bytes]) -> None:
    """Wait as long as each iteration of the event loop adds to a batch.

    In a burst of requests for certificates, the leader starts only one in each iteration. Without this wait, a batch would
    leave with its first message alone.
    """
    previous_count = 0
    while previous_count < len(inputs) < GATHERED_INPUTS_MAX:
        previous_count = len(inputs)
        await asyncio.sleep(0)


def _signing_fields(call: Call, inputs: list[bytes]) -> dict[str, Any]:
    fields: dict[str, Any] = {"key_version": call.key.version}
    if call.hash_name or call.is_prehashed:
        name = call.hash_name or "none"
        if name in ("sha224", "sha256", "sha384", "sha512"):
            name = name.replace("sha", "sha2-")  # Transit's name for "sha256" is "sha2-256".
        fields |= {"hash_algorithm": name, "prehashed": call.is_prehashed, "signature_algorithm": "pkcs1v15"}
    if call.pss_salt_bytes is not None:
        fields |= {"signature_algorithm": "pss", "salt_length": str(call.pss_salt_bytes)}
    items = [{"input": each} for each in inputs]
    return {**fields, **items[0]} if len(items) == 1 else {**fields, "batch_input": items}


def _prefix(key: KeySettings) -> str:
    return f"vault:v{key.version}:"


def _decoded(text: str) -> bytes:
    try:
        data = base64.b64decode(text, validate=True)
    except ValueError:
        data = b""
    if not data:
        raise Unavailable(_UNEXPECTED)
    return data
