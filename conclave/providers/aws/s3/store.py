"""A bucket as the object store of a backup archive. `ObjectStore` documents the methods.

An archive has *bases*, which are snapshots of any size, and small *segments* of the log. An object of `PART_BYTES` or more
is written as a multipart upload: one request begins it, one sends each part, and one completes it.

Many servers implement only a part of S3, so this store works around their differences:

* Each upload has the condition that its name is free (`IF_FREE`), because a bucket's policy may require that. Only `create`
  depends on the condition. Other uploads are repeated without it if the server does not support it.
* A server may respond with 403 to the read of a missing object, or to the creation of an existing one. A listing then shows
  whether the object exists (`_size`).
* Without DeleteObjects, objects are deleted one by one.

Source: the API reference of Amazon S3.
"""

import asyncio
import contextlib
import os
import re
import time
from collections.abc import AsyncGenerator, AsyncIterable, Iterator, Mapping, Sequence
from itertools import batched
from typing import Final, override

from conclave.providers.aws.s3.client import NOT_S3, Call, S3Client, is_unsupported, joined
from conclave.providers.aws.s3.documents import NotS3, Page, completion, deletion, error_codes, parse, parse_page
from conclave.providers.aws.s3.settings import S3Settings, is_google, validate
from conclave.providers.aws.s3.signatures import GOOGLE
from conclave.sdk.connectors.http_client import Reply
from conclave.storage.archive.objects import DELETE_DENIED, PIECE_BYTES, ObjectStore, Stamp, one_piece
from conclave.storage.errors import ConditionUnsupported, InColdStorage, ObjectStoreError, ReadDenied

PART_BYTES: Final = 8 << 20
"""S3 takes 10,000 parts, so a base can have 78 GiB."""
PARTS_IN_FLIGHT: Final = 2
NAMES_MAX: Final = 1000
"""S3's limit for one deletion."""
DELETES_IN_FLIGHT: Final = 8
ABORT_SECONDS_MAX: Final = 2.0
"""For removing the parts of a failed upload. The bucket's lifecycle removes those that stay."""
VERSIONED: Final = (
    "the bucket has versioning, so it keeps deleted backups and the secrets in them, unless its lifecycle has "
    "NoncurrentVersionExpiration and ExpiredObjectDeleteMarker"
)
NO_RANGES: Final = (
    f"the server ignores the header Range, so a base of more than {PART_BYTES >> 20} MiB cannot be read from it"
)
RESTORE_FIRST: Final = "it is in cold storage; restore it with the provider's tools, such as `aws s3api restore-object`"
_WITH_RESTORES: Final = {"x-amz-optional-object-attributes": "RestoreStatus"}
IF_FREE: Final = {"if-none-match": "*"}
_XML: Final = {"content-type": "application/xml"}


def open_bucket(environment: Mapping[str, str], bucket: str, path_prefix: str) -> ObjectStore:
    """Open a bucket with the `AWS_` variables; raises `ObjectStoreError`."""
    return S3Store(S3Settings(aws_s3_bucket=bucket), path_prefix, environment)


class S3Store(ObjectStore):
    """The objects below a prefix. The constructor reads files, and sends nothing.

    Raises:
        ObjectStoreError: a setting is invalid, or its credentials need an optional library that is not installed.
    """

    def __init__(self, settings: S3Settings, path_prefix: str, environment: Mapping[str, str] = os.environ) -> None:
        prefix = path_prefix.strip("/")
        validate(settings, prefix)
        self._client = S3Client(settings, environment)
        self._url = f"s3://{settings.aws_s3_bucket}/{prefix}".rstrip("/")
        self._prefix = f"{prefix}/" if prefix else ""
        self._is_google = is_google(settings, environment)
        if self._is_google and settings.aws_s3_enable_kms:
            raise ObjectStoreError("Google Cloud Storage has no aws_s3_enable_kms; give the bucket a default key")
        self._encryption = _encryption_headers(settings)
        # None until a listing has had a cold object; then `_WITH_RESTORES`, or empty if the server rejects that header.
        self._listing_headers: Mapping[str, str] | None = None

    @override
    def url(self, name: str = "") -> str:
        return f"{self._url}/{name}".rstrip("/")

    def _call(self, verb: str, method: str, name: str = "") -> Call:
        """Return a request for an object, or without a name for the bucket. `verb` is for the messages of its errors."""
        key = self._prefix + name if name else ""
        return Call(failure=f"cannot {verb} {self.url(name)}", method=method, key=key)

    # -- writing --

    @override
    async def create(self, name: str, data: bytes, sha256: str = "") -> bool:
        call = self._call("create", "PUT", name)._replace(body=data, sha256=sha256, headers=self._encryption | IF_FREE)
        if self._is_google:  # It ignores If-None-Match, and always encrypts.
            call = call._replace(headers={"x-goog-if-generation-match": "0"}, dialect=GOOGLE)
        reply = await self._client.send(call)
        if reply.is_success:
            return True
        if reply.status in {304, 409, 412}:  # Servers report a taken name with any of these.
            return False
        if reply.status == 403 and await self._size(call, reply) is not None:
            return False
        raise (ConditionUnsupported if is_unsupported(reply) else ObjectStoreError)(call.rejection(reply))

    @override
    async def upload(self, name: str, pieces: AsyncIterable[bytes]) -> None:
        call = self._call("write", "PUT", name)
        async with contextlib.aclosing(_parts(pieces)) as parts:
            first = await anext(parts, b"")
            if len(first) == PART_BYTES:
                await self._upload_parts(call, first, parts)
                return
        reply = await self._send_if_free(call._replace(body=first, headers=self._encryption))
        if reply.is_success:
            return
        # If a response was lost, the repeated request finds the name taken by its own first attempt.
        is_already_stored = reply.status == 412 and await self.read(name) == first
        if not is_already_stored:
            raise ObjectStoreError(call.rejection(reply))

    @override
    async def upload_sample(self, name: str, data: bytes) -> Sequence[str]:
        no_further_parts = _parts(one_piece(b""))
        stored = await self._upload_parts(self._call("write", "PUT", name), data, no_further_parts)
        # A server that ignores ranges returns more than the one byte.
        piece = await self._get(self._call("read", "GET", name)._replace(headers={"range": "bytes=0-0"}))
        found = {VERSIONED: await self._is_versioned(stored), NO_RANGES: piece is not None and len(piece.body) > 1}
        return [warning for warning, applies in found.items() if applies]

    async def _is_versioned(self, stored: Reply) -> bool:
        reply = await self._client.send(self._call("examine", "GET")._replace(query={"versioning": ""}))
        if reply.status == 403:  # That request needs a right of its own. Without it, the upload's version id tells.
            return stored.headers.get("x-amz-version-id", "null") != "null"
        return b">Enabled</Status>" in reply.body

    async def _send_if_free(self, call: Call) -> Reply:
        reply = await self._client.send(call._replace(headers={**call.headers, **IF_FREE}))
        return await self._client.send(call) if is_unsupported(reply) else reply

    async def _upload_parts(self, call: Call, first: bytes, others: AsyncIterable[bytes]) -> Reply:
        call = call._replace(failure=f"{call.failure} as a multipart upload")
        begun = await self._client.require(
            call._replace(method="POST", query={"uploads": ""}, headers=self._encryption)
        )
        with _expecting_s3(call):
            if not (upload_id := parse(begun.body, "").findtext("{*}UploadId")):
                raise NotS3
        call = call._replace(query={"uploadId": upload_id})
        try:
            return await self._complete(call, *await self._send_parts(call, first, others))
        except Exception:
            with contextlib.suppress(ObjectStoreError, TimeoutError):
                await asyncio.wait_for(self._client.send(call._replace(method="DELETE")), ABORT_SECONDS_MAX)
            raise

    async def _send_parts(self, call: Call, first: bytes, others: AsyncIterable[bytes]) -> tuple[Sequence[str], int]:
        """Upload the parts, and return their ETags and their total size."""
        # `work_bytes` extends a request's deadline. A part shares the network with the other parts, and with segments.
        call = call._replace(work_bytes=PARTS_IN_FLIGHT * len(first))

        async def send(number: int, part: bytes) -> str:
            query = {**call.query, "partNumber": str(number)}
            return (await self._client.require(call._replace(query=query, body=part))).headers["etag"]

        # After a failure, `finally` cancels the other parts. A task group would also cancel `others` in the middle of a read.
        tasks = [asyncio.create_task(send(1, first))]
        size_bytes = len(first)
        try:
            async for part in others:
                if len(tasks) >= PARTS_IN_FLIGHT:
                    await tasks[-PARTS_IN_FLIGHT]
                tasks.append(asyncio.create_task(send(len(tasks) + 1, part)))
                size_bytes += len(part)
            return [await task for task in tasks], size_bytes
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _complete(self, call: Call, tags: Sequence[str], size_bytes: int) -> Reply:
        work_bytes = min(size_bytes, 3 * PART_BYTES)  # more time, in which the server joins the parts
        reply = await self._send_if_free(
            call._replace(method="POST", body=completion(tags), headers=_XML, work_bytes=work_bytes)
        )
        # S3 can report a failure of this request with the status 200, so the body decides.
        is_confirmed = reply.is_success and b"</CompleteMultipartUpload" in reply.body
        # The repetition of a request whose response was lost finds the upload gone, or its name taken. So an object of
        # the right size counts as success, too.
        if not is_confirmed and await self._size(call, reply) != size_bytes:
            raise ObjectStoreError(call.rejection(reply))
        return reply

    # -- reading --

    @override
    async def read(self, name: str) -> bytes | None:
        reply = await self._get(self._call("read", "GET", name))
        return None if reply is None else reply.body

    @override
    async def check_readable(self, name: str) -> None:
        await self._get(self._call("read", "GET", name)._replace(headers={"range": "bytes=0-0"}))

    @override
    async def stream(self, name: str) -> AsyncGenerator[bytes]:
        call = self._call("read", "GET", name)
        offset = 0
        size_bytes = 1  # unknown until the first response; this value starts the loop
        while offset < size_bytes:  # In ranges, so that a broken connection repeats only one of them.
            reply = await self._get(call._replace(headers={"range": f"bytes={offset}-{offset + PART_BYTES - 1}"}))
            if reply is None:
                raise ObjectStoreError(f"{call.failure}: no such object")
            if len(reply.body) > PART_BYTES:
                raise ObjectStoreError(f"{call.failure}: {NO_RANGES}")
            with _expecting_s3(call):
                size_bytes = _whole_size(reply, offset)
            # For an empty object, the status is 416, and the body is an error. `min` keeps that body out of the stream.
            for start in range(0, min(size_bytes, len(reply.body)), PIECE_BYTES):
                yield reply.body[start : start + PIECE_BYTES]
                await asyncio.sleep(0)
            offset += len(reply.body)

    async def _get(self, call: Call) -> Reply | None:
        """Read an object; None if it is missing. The status 416 is returned, too: an empty object has no range."""
        reply = await self._client.send(call)
        codes = [] if reply.is_success else error_codes(reply.body)
        if "InvalidObjectState" in codes:
            raise InColdStorage(f"{call.failure}: {RESTORE_FIRST}")
        # Neither 403 nor a 404 without S3's code, which may be a gateway's own, tells whether the object exists.
        if reply.status == 403 or (reply.status == 404 and "NoSuchKey" not in codes):
            if await self._size(call, reply) is None:
                return None
            reply = await self._client.send(call)  # It may have been created just now.
        if reply.is_success or (reply.status == 416 and "range" in call.headers):
            return reply
        if reply.status == 404 and "NoSuchKey" in error_codes(reply.body):
            return None
        raise (ReadDenied if _is_denial(reply) else ObjectStoreError)(call.rejection(reply))

    async def _size(self, rejected: Call, reply: Reply) -> int | None:
        """Return the listed size of a call's object, or None if it is missing.

        If the listing fails, too, the error is about the call and its `reply`.
        """
        name = rejected.key.removeprefix(self._prefix)
        try:
            # The listing has all names that start with `name`. `max` only picks the one exact match, or else None.
            return max([page[name].size_bytes async for page in self._pages(name, "") if name in page], default=None)
        except ObjectStoreError:
            raise ObjectStoreError(rejected.rejection(reply)) from None

    @override
    async def list(self, directory: str = "", *, after: str = "", before: str = "") -> dict[str, int]:
        sizes: dict[str, int] = {}
        async with contextlib.aclosing(self.pages(directory, after=after)) as pages:
            async for page in pages:
                sizes |= {name: stamp.size_bytes for name, stamp in page.items() if not before or name < before}
                if before and max(page, default="") >= before:
                    break
        return sizes

    @override
    def pages(self, directory: str = "", *, after: str = "") -> AsyncGenerator[dict[str, Stamp]]:
        return self._pages(f"{directory}/" if directory else "", after)

    async def _pages(self, start: str, after: str) -> AsyncGenerator[dict[str, Stamp]]:
        """Yield the objects whose names have this start, and no further slash."""
        failure = f"cannot list {self.url(start)}"
        prefix = self._prefix + start
        folder = start[: start.rfind("/") + 1]
        fields = {"list-type": "2", "delimiter": "/", "encoding-type": "url", "prefix": prefix}
        position = {"start-after": self._prefix + after if after else ""}
        depth = prefix.count("/")
        tokens: set[str] = set()
        while True:
            call = Call(failure, "GET", query={name: value for name, value in (fields | position).items() if value})
            with _expecting_s3(call):
                page = await self._page(call)
                if page.token in tokens:  # The listing would never end.
                    raise NotS3
            stamps = {}
            for key, stamp in page.stamps.items():
                name = folder + key.rpartition("/")[2]
                is_in_folder = key.count("/") == depth and name != folder
                if is_in_folder and name > after:
                    stamps[name] = stamp
            yield {name: stamps[name] for name in sorted(stamps)}
            if not page.token:
                return
            tokens.add(page.token)
            position = {"continuation-token": page.token}

    async def _page(self, call: Call) -> Page:
        """Return one page of a listing.

        An object in cold storage, such as Glacier, keeps its storage class after it was restored for reading. A listing shows
        the restore only with the header `_WITH_RESTORES`, which few servers know. So the first page with a cold object is
        requested again with that header, and later pages keep it unless the server rejects it.
        """
        headers = self._listing_headers
        reply = await self._client.send(call._replace(headers=headers or {}))
        if headers and is_unsupported(reply):
            reply = await self._client.require(call)
            self._listing_headers = {}
        if not reply.is_success:
            raise ObjectStoreError(call.rejection(reply))
        page = await asyncio.to_thread(parse_page, reply.body, time.time())
        if headers is None and any(stamp.is_cold for stamp in page.stamps.values()):
            self._listing_headers = _WITH_RESTORES
            return await self._page(call)
        return page

    # -- deleting --

    @override
    async def delete(self, names: Sequence[str]) -> None:
        call = self._call("delete in", "POST")._replace(query={"delete": ""}, headers=_XML)
        for start in range(0, len(names), NAMES_MAX):
            keys = (self._prefix + name for name in names[start : start + NAMES_MAX])
            reply = await self._client.send(call._replace(body=deletion(keys)))
            if is_unsupported(reply) or reply.status in {403, 404}:
                await self._delete_each(names[start:])
                return
            _check_deleted(call, reply)

    async def _delete_each(self, names: Sequence[str]) -> None:
        for some in batched(names, DELETES_IN_FLIGHT, strict=False):
            calls = [self._call("delete", "DELETE", name) for name in some]
            replies = await asyncio.gather(*map(self._client.send, calls), return_exceptions=True)
            for call, reply in zip(calls, replies, strict=True):
                if isinstance(reply, BaseException):
                    raise reply
                _check_deleted(call, reply)


def _is_denial(reply: Reply) -> bool:
    # A reader that cannot use the object's KMS key gets the status 400 with a code such as "KMS.DisabledException".
    lacks_key = any(it.startswith("KMS.") and "Throttling" not in it for it in error_codes(reply.body))
    return reply.status == 403 or (reply.status == 400 and lacks_key)


def _check_deleted(call: Call, reply: Reply) -> None:
    codes = set(error_codes(reply.body)) - {"NoSuchKey"}
    if codes or not (reply.is_success or reply.status == 404):
        is_denied = "AccessDenied" in codes or reply.status in {403, 405}
        raise ObjectStoreError(call.rejection(reply) + (f"; {DELETE_DENIED}" if is_denied else ""))


def _whole_size(reply: Reply, offset: int) -> int:
    """Return the size of an object from the response to a range, or raise `NotS3`."""
    if not offset and reply.status == 416:
        return 0
    if not offset and reply.status == 200:
        return len(reply.body)
    found = re.fullmatch(rf"bytes {offset}-\d+/(\d{{1,18}})", reply.headers.get("content-range", ""))
    if not (found and reply.body):
        raise NotS3
    return int(found[1])


async def _parts(pieces: AsyncIterable[bytes]) -> AsyncGenerator[bytes]:
    """Yield parts of one size, as Cloudflare R2 requires, and then the rest."""
    held = []
    missing_bytes = PART_BYTES
    async for piece in pieces:
        rest = piece
        while len(rest) >= missing_bytes:
            held.append(rest[:missing_bytes])
            part = await joined(held)
            held = []
            rest = rest[missing_bytes:]
            missing_bytes = PART_BYTES
            yield part
        held.append(rest)
        missing_bytes -= len(rest)
    if missing_bytes < PART_BYTES:
        yield await joined(held)


def _encryption_headers(settings: S3Settings) -> dict[str, str]:
    if settings.aws_s3_enable_kms:
        kind = "aws:kms"
    elif settings.aws_s3_server_side_encryption:
        kind = "AES256"
    else:
        kind = ""
    headers = {
        "x-amz-server-side-encryption": kind,
        "x-amz-server-side-encryption-aws-kms-key-id": settings.aws_s3_kms_key,
    }
    return {name: value for name, value in headers.items() if value}


@contextlib.contextmanager
def _expecting_s3(call: Call) -> Iterator[None]:
    try:
        yield
    except NotS3:
        raise ObjectStoreError(f"{call.failure}: {NOT_S3}") from None
