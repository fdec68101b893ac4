"""Signs and sends the requests to one bucket of Amazon S3 or a compatible server. `store.py` builds them, as `Call`s.

* Each body has `Content-MD5`. Object Lock requires a checksum, and this is the one that all servers know.
* Throttled, failed and cut requests are repeated within one deadline, which a download extends while it makes progress.
* Large bodies are hashed in a thread, and sent in pieces.
* A status of 200 alone confirms no change: a gateway can send it with its maintenance page.
"""

import asyncio
import base64
import contextlib
import hashlib
import re
import time
from collections.abc import AsyncIterator, Mapping
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import quote, urlencode

from conclave.extras import install_advice
from conclave.formats.backoff import backoff_seconds
from conclave.formats.pem import authorities
from conclave.providers.aws.s3.connections import shared_client
from conclave.providers.aws.s3.documents import error_codes
from conclave.providers.aws.s3.settings import S3Settings, bucket_endpoint, fixed_key
from conclave.providers.aws.s3.signatures import AMAZON, Dialect, Signer
from conclave.providers.aws.signing import NodeCredentials, load_botocore
from conclave.sdk.connectors.http_client import ConnectionLost, HttpSettings, NotSent, Reply, headers_of
from conclave.sdk.errors import InvalidRequest, RequestError
from conclave.storage.archive import objects
from conclave.storage.archive.objects import PIECE_BYTES, deadline
from conclave.storage.archive.segment import SEGMENT_BYTES_MAX
from conclave.storage.errors import ObjectStoreError

RETRIES_MAX: Final = 3
FIRST_PAUSE_SECONDS: Final = 0.1
THROTTLED_PAUSE_SECONDS: Final = 0.5
"""The first pause after throttling. Cloudflare R2 and Google take one write a second for each name."""
EARLY_SECONDS_MAX: Final = 2.0
"""How long `_last_attempt` waits for a rejection after it has sent only the headers of a request."""
NOT_S3: Final = "the response is not that of S3"
NO_BOTOCORE: Final = f"without an access key, S3 needs the library botocore; {install_advice('s3')}"
_TRANSIENT_CODES: Final = frozenset(
    {"BadDigest", "IncompleteBody", "InternalError", "RequestTimeout", "ServiceUnavailable"}
)
_THROTTLED_CODES: Final = frozenset({"KMS.ThrottlingException", "SlowDown", "ThrottlingException"})
_OLD_KEY_CODES: Final = frozenset({"ExpiredToken", "InvalidAccessKeyId", "InvalidToken", "TokenRefreshRequired"})


class Call(NamedTuple):
    """A request for the object with the name `key`, or for the bucket if that is empty.

    Attributes:
        failure: begins the message of its errors.
        dialect: the provider's names in the signature.
        work_bytes: extends the deadline, as if the body were this much longer.
        withholds_body: only its headers are sent.
        sha256: of the body, if it is known.
    """

    failure: str
    method: str
    key: str = ""
    query: Mapping[str, str] = {}
    body: bytes = b""
    headers: Mapping[str, str] = {}
    dialect: Dialect = AMAZON
    work_bytes: int = 0
    withholds_body: bool = False
    sha256: str = ""

    def rejection(self, reply: Reply) -> str:
        """Return the message for a response that reports an error."""
        parts = [f"{self.failure}: status {reply.status}", *error_codes(reply.body)[:1]]
        # A request for the wrong region gets a redirect or a 400. A 400 counts only if it names the region.
        region = reply.headers.get("x-amz-bucket-region", "")
        if 300 <= reply.status <= 400 and re.fullmatch("[a-z0-9-]{1,40}", region):
            parts.append(f"the bucket is in the region {region}")
        elif 300 <= reply.status < 400:
            parts.append("the bucket is in another region")
        return ", ".join(parts)


class _Sums(NamedTuple):
    """The checksums of a body."""

    md5: str  # base64
    sha256: str  # hexadecimal


class S3Client:
    """The endpoint and credentials of a bucket. The constructor reads files, and can raise `ObjectStoreError`."""

    def __init__(self, settings: S3Settings, environment: Mapping[str, str]) -> None:
        self._endpoint = endpoint = bucket_endpoint(settings, environment)
        # `keeps_body` affects only `HttpClient.call`. `_attempt` uses `stream` instead, and reads each body itself.
        self._http = HttpSettings(endpoint.origin, _authorities(environment), trusts_system=True, keeps_body=False)
        self._key = fixed_key(settings, environment)  # the access key; if None, botocore finds the node's credentials
        sts_region = endpoint.region if endpoint.is_amazon else environment.get("AWS_REGION", "")
        self._new_credentials = partial(NodeCredentials, sts_region)
        self._node = self._new_credentials()
        if self._key is None:
            try:
                load_botocore()
            except InvalidRequest:
                raise ObjectStoreError(NO_BOTOCORE) from None

    async def require(self, call: Call) -> Reply:
        """Return a successful response, or raise `ObjectStoreError`."""
        reply = await self.send(call)
        if not reply.is_success:
            raise ObjectStoreError(call.rejection(reply))
        return reply

    async def send(self, call: Call) -> Reply:
        """Send a request, with retries, and return the last response, even if its status is an error.

        A body is cut short once it exceeds `SEGMENT_BYTES_MAX`, the size of the longest segment of an archive.

        Raises:
            ObjectStoreError: there is no response, or a successful status does not really confirm the request.
        """
        async with deadline(call.failure, len(call.body) + call.work_bytes) as timeout:
            sums = await asyncio.to_thread(_sums, call) if len(call.body) > PIECE_BYTES else _sums(call)
            try:
                reply = await self._repeated(call, sums, timeout)
            except RequestError as error:
                reason = "the server does not speak TLS" if "WRONG_VERSION_NUMBER" in str(error) else error
                raise ObjectStoreError(f"{call.failure}: {reason}") from None
        codes = _codes(call, reply)
        # botocore reads a profile's key only once, but another program may renew it. So the next call reads it again.
        if codes & _OLD_KEY_CODES:
            self._node = self._new_credentials()
        # A PUT can fail with the status 200, and an error in its body.
        if reply.is_success and call.method == "PUT" and codes:
            raise ObjectStoreError(call.rejection(reply))
        if reply.is_success and _is_foreign(call, reply):
            raise ObjectStoreError(f"{call.failure}: {NOT_S3}")
        return reply

    async def _repeated(self, call: Call, sums: _Sums, limit: asyncio.Timeout) -> Reply:
        for failures in range(1, RETRIES_MAX + 1):
            try:
                reply = await self._attempt(call, sums, limit)
            except ConnectionLost, NotSent:
                pause_seconds = FIRST_PAUSE_SECONDS
            else:
                codes = _codes(call, reply)
                if _is_throttled(reply, codes):
                    pause_seconds = THROTTLED_PAUSE_SECONDS
                elif _is_transient(reply, codes):
                    pause_seconds = FIRST_PAUSE_SECONDS
                else:
                    return reply
            await asyncio.sleep(backoff_seconds(failures, pause_seconds))
        return await self._last_attempt(call, sums, limit)

    async def _last_attempt(self, call: Call, sums: _Sums, limit: asyncio.Timeout) -> Reply:
        """Return any response. If the connection is lost during a large body, look for a rejection that explains it.

        A server may reject a request by its headers, and close the connection. The client is still writing the body then,
        and gets a broken connection instead of that response. So the headers are sent once more, without the body.
        """
        try:
            return await self._attempt(call, sums, limit)
        except ConnectionLost:
            if len(call.body) > PIECE_BYTES:
                with contextlib.suppress(RequestError, TimeoutError):
                    async with asyncio.timeout(EARLY_SECONDS_MAX):
                        reply = await self._attempt(call._replace(withholds_body=True), sums, limit)
                    if not reply.is_success:
                        return reply
            raise

    async def _attempt(self, call: Call, sums: _Sums, limit: asyncio.Timeout) -> Reply:
        endpoint = self._endpoint
        key = self._key or await self._node.key()
        target = f"{endpoint.path}/{quote(call.key)}" if call.key else endpoint.path or "/"
        if call.query:
            target += f"?{urlencode(sorted(call.query.items()), quote_via=quote)}"
        headers = {"host": endpoint.host, **call.headers}
        if call.body or call.method == "PUT":
            headers["content-md5"] = sums.md5
        signer = Signer(call.dialect, key, endpoint.region, time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()))
        headers = signer.headers(call.method, target, headers, sums.sha256)
        if call.body:
            headers["content-length"] = str(len(call.body))
        content = _Withheld() if call.withholds_body else call.body
        with shared_client(self._http) as http:
            async with http.stream(call.method, target, content, headers) as response:
                body = await _received(response.content.iter_any(), limit)
                return Reply(status=response.status, reason="", body=body, headers=headers_of(response))


class _Withheld:
    """A body that never comes. Its empty first piece makes the library send the headers."""

    _has_begun = False

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self

    async def __anext__(self) -> bytes:
        if self._has_begun:
            await asyncio.Future()  # This waits until it is cancelled.
        self._has_begun = True
        return b""


async def _received(source: AsyncIterator[bytes], limit: asyncio.Timeout) -> bytes:
    """Return the body of a response. After each `PIECE_BYTES`, the download gets a new deadline."""
    pieces = []
    size_bytes = 0
    step_end = PIECE_BYTES
    async for piece in source:
        pieces.append(piece)
        size_bytes += len(piece)
        if size_bytes > SEGMENT_BYTES_MAX:
            break
        if size_bytes >= step_end and not limit.expired():
            step_end = size_bytes + PIECE_BYTES
            limit.reschedule(asyncio.get_running_loop().time() + objects.STEP_SECONDS_MAX)
    return await joined(pieces)


async def joined(pieces: list[bytes]) -> bytes:
    """Concatenate pieces; many in a thread, which frees the GIL for that."""
    return await asyncio.to_thread(b"".join, pieces) if sum(map(len, pieces)) > 4 * PIECE_BYTES else b"".join(pieces)


def is_unsupported(reply: Reply) -> bool:
    """Tell whether a server may lack a feature of the request. The status 400 also has temporary causes."""
    other_causes = _TRANSIENT_CODES | _THROTTLED_CODES | _OLD_KEY_CODES
    has_other_cause = any(code in other_causes or code.startswith("KMS.") for code in error_codes(reply.body))
    return reply.status in {400, 405, 501} and not has_other_cause


def _codes(call: Call, reply: Reply) -> set[str]:
    """Return the error codes in a response.

    The response to a change can report an error even with the status 200. A successful GET is not searched: its body is data.
    """
    return set() if reply.is_success and call.method == "GET" else set(error_codes(reply.body))


def _is_foreign(call: Call, reply: Reply) -> bool:
    """Tell whether a successful response is not from S3: an HTML page, or the response to a PUT without an ETag."""
    is_page = call.method != "GET" and re.search(rb"(?i)<(?:!doctype )?html", reply.body) is not None
    return is_page or (call.method == "PUT" and "etag" not in reply.headers)


def _is_throttled(reply: Reply, codes: set[str]) -> bool:
    return reply.status == 429 or bool(codes & _THROTTLED_CODES)


def _is_transient(reply: Reply, codes: set[str]) -> bool:
    # 408 is a timeout, and 409 a conflict. Of the server's errors, only 501 (not implemented) is permanent.
    return reply.status in {408, 409, 500} or reply.status > 501 or bool(codes & _TRANSIENT_CODES)


def _sums(call: Call) -> _Sums:
    md5 = hashlib.md5(call.body, usedforsecurity=False).digest()
    return _Sums(base64.b64encode(md5).decode(), call.sha256 or hashlib.sha256(call.body).hexdigest())


def _authorities(environment: Mapping[str, str]) -> str:
    file = environment.get("AWS_CA_BUNDLE")
    try:
        return authorities(Path(file).read_text(encoding="ascii", errors="ignore")) if file else ""
    except OSError as error:
        raise ObjectStoreError(f"cannot read AWS_CA_BUNDLE: {error.strerror}") from error
    except ValueError:
        raise ObjectStoreError("cannot read AWS_CA_BUNDLE: certificates in PEM are expected") from None
