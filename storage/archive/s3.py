"""An S3-compatible bucket as an object store, through obstore (the extra `s3`), which the first store imports.

The library's errors quote requests and responses, and those can contain credentials. So a message has only the status, the
error code, or the kind of network fault.
"""

import asyncio
import atexit
import contextlib
import os
import re
import sys
import threading
import time
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Mapping, Sequence
from datetime import timedelta
from functools import lru_cache, partial
from pathlib import Path
from typing import Any, Final

from msgspec import Struct
from typing_extensions import override

from conclave.storage.archive import s3_listing
from conclave.storage.archive.objects import PIECE_BYTES, ObjectStore, Stamp, deadline
from conclave.storage.archive.segment import SEGMENT_BYTES_MAX
from conclave.storage.errors import ConditionUnsupported, ObjectStoreError

PART_BYTES: Final = 8 << 20
"""S3 takes 10,000 parts, so a base can have 78 GiB."""
PARTS_IN_FLIGHT: Final = 2
NAMES_MAX: Final = 1000
"""S3's limit for one page of a listing, and for one deletion."""
RETRIES_MAX: Final = 3
SIGNERS_MAX: Final = 8
"""Each query of `s3_listing.py` needs a store that signs it, and a new store looks up the credentials again."""
SIGNATURE_LIFETIME: Final = timedelta(minutes=15)
"""The difference of clocks that S3 allows for other requests."""
EXIT_SECONDS_MAX: Final = 5.0
EXIT_POLL_SECONDS: Final = 0.001

_ENDPOINT: Final = re.compile(
    r"(?:(https?)://)?([\w-]+(?:\.[\w-]+)*\.?|\[[0-9a-fA-F:]+\])(:\d{1,5})?((?:/[\w.~-]+)*)/?", re.ASCII
)
_WITHOUT_SUBDOMAINS: Final = re.compile(r"localhost|[\d.]+|\[.*")
_PATTERNS: Final = {
    "aws_s3_bucket": r"[A-Za-z0-9][\w.-]{0,254}",
    "aws_s3_region": r"[\w.-]*",
    **dict.fromkeys(("aws_access_key_id", "aws_secret_access_key", "aws_session_token", "aws_s3_kms_key"), "[ -~]*"),
}
_FAULTS: Final = {
    "latest/api/token": "no credentials are configured, and the instance has no role",
    "redirect": "the bucket is in another region",
    "InvalidCertificate": "the server's certificate is not trusted",
    "InvalidMessage": "the server does not speak TLS",
    "ConnectionRefused": "connection refused",
    "dns error": "the host name is unknown",
    "TimedOut": "the connection timed out",
    "ConnectionReset": "the server closed the connection",
    "IncompleteMessage": "the server closed the connection",
    "Unreachable": "the host is unreachable",
    "InvalidListResponse": s3_listing.NOT_S3,
}
_INVALID_NAME: Final = "an object has a name that the S3 library cannot represent"
_MAY_BE_A_NAME: Final = (_INVALID_NAME, s3_listing.NOT_S3, "status 500", "status 500, InternalError")
"""Why a listing with a foreign name fails. Some servers cannot put a control character into XML."""


class S3Settings(Struct, frozen=True, kw_only=True):
    """The settings of Vault's `snapshot-auto` for S3. Without keys, the environment or the machine's role supplies them."""

    aws_s3_bucket: str
    aws_s3_region: str = ""
    aws_access_key_id: str = ""
    aws_secret_access_key: str = ""
    aws_session_token: str = ""
    aws_s3_endpoint: str = ""
    aws_s3_disable_tls: bool = False
    aws_s3_force_path_style: bool = False
    aws_s3_enable_kms: bool = False
    aws_s3_server_side_encryption: bool = False
    aws_s3_kms_key: str = ""

    def __repr__(self) -> str:
        return f"S3Settings(aws_s3_bucket={self.aws_s3_bucket!r})"


class S3Store(ObjectStore):
    """The objects below a prefix. The constructor reads files, and sends nothing.

    Raises:
        ObjectStoreError: a setting is invalid, or the extra is not installed.
    """

    def __init__(self, settings: S3Settings, path_prefix: str, environment: Mapping[str, str] = os.environ) -> None:
        prefix = path_prefix.strip("/")
        _validate(settings, prefix)
        try:
            import obstore  # noqa: PLC0415  (an extra, which takes 9 MB)
        except ImportError as error:
            raise ObjectStoreError(
                "S3 needs the extra 's3'; install it from Conclave's source: pip install '.[s3]'"
            ) from error
        self._obstore = obstore
        self._url = f"s3://{settings.aws_s3_bucket}/{prefix}".rstrip("/")
        self._bucket, self._prefix = settings.aws_s3_bucket, f"{prefix}/" if prefix else ""
        self._arguments = client_arguments(settings, environment)
        self._signer = lru_cache(SIGNERS_MAX)(partial(_signer, obstore, self._bucket, self._arguments))
        try:
            self._store = obstore.store.S3Store(self._bucket, prefix=prefix or None, **self._arguments)
        except (obstore.exceptions.BaseError, ValueError):
            raise ObjectStoreError(f"cannot open {self._url}: a setting or an AWS_ variable is invalid") from None

    @override
    def url(self, name: str = "") -> str:
        return f"{self._url}/{name}".rstrip("/")

    @override
    async def create(self, name: str, data: bytes) -> bool:
        async with self._step("create", name, len(data)):
            try:
                await self._store.put_async(name, data, mode="create", use_multipart=False)
            except self._obstore.exceptions.AlreadyExistsError:
                return False
        return True

    @override
    async def upload(self, name: str, pieces: AsyncIterable[bytes]) -> None:
        file = self._obstore.open_writer_async(
            self._store, name, buffer_size=PART_BYTES, max_concurrency=PARTS_IN_FLIGHT
        )
        unsent_bytes = 0  # at most
        async for piece in pieces:
            unsent_bytes = min(unsent_bytes + len(piece), (PARTS_IN_FLIGHT + 1) * PART_BYTES)
            async with self._step("write", name, unsent_bytes):
                await file.write(piece)
        async with self._step("write", name, unsent_bytes):
            await file.close()

    @override
    async def read(self, name: str) -> bytes | None:
        pieces = await self._get(name)
        if pieces is None:
            return None
        content = bytearray()
        while len(content) < SEGMENT_BYTES_MAX and (piece := await self._next(name, pieces)):
            content += piece
        return bytes(content)

    @override
    async def stream(self, name: str) -> AsyncGenerator[bytes, None]:
        pieces = await self._get(name)
        if pieces is None:
            raise ObjectStoreError(f"cannot read {self.url(name)}: no such object")
        while piece := await self._next(name, pieces):
            yield piece

    async def _get(self, name: str) -> AsyncIterator[bytes] | None:
        async with self._step("read", name):
            try:
                return (await self._store.get_async(name)).stream(PIECE_BYTES)
            except FileNotFoundError as error:
                if "NoSuchBucket" in str(error):
                    raise
                return None

    async def _next(self, name: str, pieces: AsyncIterator[bytes]) -> bytes:
        async with self._step("read", name):
            return bytes(await anext(pieces, b""))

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
    async def pages(self, directory: str = "", *, after: str = "") -> AsyncGenerator[dict[str, Stamp], None]:
        for source in (self._pages, self._pages_of_any_names):
            try:
                async with contextlib.aclosing(source(directory, after)) as pages:
                    async for page in pages:
                        yield {name: page[name] for name in sorted(page) if after < name}
                        after = max([after, *page])
                    return
            except ObjectStoreError as error:
                if source != self._pages or not str(error).endswith(_MAY_BE_A_NAME):
                    raise

    async def _pages(self, directory: str, after: str) -> AsyncGenerator[dict[str, Stamp], None]:
        if not directory:  # The library takes a delimiter or an offset, not both. Only the top has subdirectories.
            async with self._step("list", ""):
                top = await self._store.list_with_delimiter_async()
            yield {each["path"]: _stamp(each) for each in top["objects"]}
            return
        pages = self._store.list(directory, offset=after or None, chunk_size=NAMES_MAX)
        while True:
            async with self._step("list", directory):
                page = await anext(pages, None)
            if page is None:
                return
            yield {each["path"]: _stamp(each) for each in page}

    async def _pages_of_any_names(self, directory: str, after: str) -> AsyncGenerator[dict[str, Stamp], None]:
        prefix, token = self._prefix + (directory and f"{directory}/"), ""
        authorities = self._arguments["client_options"].get("root_certificate")
        while True:
            query = s3_listing.query(prefix, after and self._prefix + after, token)
            async with self._step("list", directory):
                signer = await asyncio.to_thread(self._signer, query)
                url = await self._obstore.sign_async(signer, "GET", "unused", SIGNATURE_LIFETIME)
                stamps, token = await asyncio.to_thread(s3_listing.fetch_page, url.partition("#")[0], authorities)
            yield {key.removeprefix(self._prefix): stamp for key, stamp in stamps.items()}
            if not token:
                return

    @override
    async def delete(self, names: Sequence[str]) -> None:
        for start in range(0, len(names), NAMES_MAX):
            async with self._step("delete in", ""):
                await self._store.delete_async(names[start : start + NAMES_MAX])

    @contextlib.asynccontextmanager
    async def _step(self, verb: str, name: str, size_bytes: int = 0) -> AsyncIterator[None]:
        failure = f"cannot {verb} {self.url(name)}"
        async with deadline(failure, size_bytes):
            try:
                yield
            except Exception as error:  # noqa: BLE001  (the library also raises built-in types, and its panics)
                reason = str(error) if isinstance(error, ObjectStoreError) else _reason(str(error))
                is_unsupported = verb == "create" and reason.startswith("status 501")
                raise (ConditionUnsupported if is_unsupported else ObjectStoreError)(f"{failure}: {reason}") from None


def _stamp(found: Mapping[str, Any]) -> Stamp:
    return s3_listing.stamp_of(found["size"], found["last_modified"])


def _signer(obstore: Any, bucket: str, arguments: dict[str, Any], query: str) -> Any:
    """Return a store that signs a query of the bucket. It appends an object's name to its endpoint, here as the fragment."""
    config = arguments["config"]
    url = f"{config['endpoint']}/{'' if config['virtual_hosted_style_request'] else bucket}?{query}#"
    addressing = {"endpoint": url, "aws_endpoint_url_s3": url, "virtual_hosted_style_request": True}
    return obstore.store.S3Store(bucket, **arguments | {"config": config | addressing})


@atexit.register
def _wait_for_library_threads() -> None:
    """Let the library's threads return from the Python code that delivers their results.

    Python ends such a thread during its exit, and Rust then aborts the process. The library cannot join its threads,
    and a thread without a Python frame is not seen.
    """
    end = time.monotonic() + EXIT_SECONDS_MAX
    while "obstore" in sys.modules and time.monotonic() < end:
        in_python = sys._current_frames().keys()  # noqa: SLF001  (documented, despite its name)
        if in_python <= {each.ident for each in threading.enumerate()}:
            return
        time.sleep(EXIT_POLL_SECONDS)  # Frees the GIL for them; their return has no event.


def _reason(text: str) -> str:
    if text.startswith("Encountered object with invalid path"):  # The rest is the name, which may look like any mark.
        return _INVALID_NAME
    status, code = re.search(r"status(?: code)?: (\d{3})", text), re.search(r"(?:<Code>|\(code: )(\w{1,40})[<)]", text)
    fault = next((fault for mark, fault in _FAULTS.items() if mark in text), None)
    parts = (status and f"status {status[1]}", code[1] if code else fault)
    return ", ".join(filter(None, parts)) or "the connection failed, or the response is not that of S3"


def _validate(settings: S3Settings, prefix: str) -> None:
    for name, pattern in _PATTERNS.items():
        if not re.fullmatch(pattern, getattr(settings, name), re.ASCII):
            raise ObjectStoreError(f"{name} is missing, or has invalid characters")
    if prefix and (not prefix.isprintable() or {"", ".", ".."} & set(prefix.split("/"))):
        raise ObjectStoreError('path_prefix must be printable, without "//", "." or ".." between its parts')
    keys = settings.aws_access_key_id, settings.aws_secret_access_key
    if (any(keys) or settings.aws_session_token) and not all(keys):
        raise ObjectStoreError("credentials need both aws_access_key_id and aws_secret_access_key")
    if settings.aws_s3_enable_kms and settings.aws_s3_server_side_encryption:
        raise ObjectStoreError("aws_s3_enable_kms and aws_s3_server_side_encryption exclude each other")
    if settings.aws_s3_kms_key and not settings.aws_s3_enable_kms:
        raise ObjectStoreError("aws_s3_kms_key needs aws_s3_enable_kms")


def client_arguments(settings: S3Settings, environment: Mapping[str, str]) -> dict[str, Any]:
    """Return the arguments of obstore's store. The settings override the environment."""
    config = _addressing(settings, environment)
    if settings.aws_s3_enable_kms or settings.aws_s3_server_side_encryption:
        config["server_side_encryption"] = "aws:kms" if settings.aws_s3_enable_kms else "AES256"
    if settings.aws_s3_kms_key:
        config["sse_kms_key_id"] = settings.aws_s3_kms_key
    # Each step has its own deadline; the library's would limit the whole download of a base.
    options = {"allow_http": config["endpoint"].startswith("http:"), "timeout": timedelta(days=1)}
    if authorities := environment.get("AWS_CA_BUNDLE"):
        try:
            options["root_certificate"] = Path(authorities).read_bytes()
        except OSError as error:
            raise ObjectStoreError(f"cannot read AWS_CA_BUNDLE: {error.strerror}") from error
    keys = {
        "access_key_id": settings.aws_access_key_id,
        "secret_access_key": settings.aws_secret_access_key,
        "token": settings.aws_session_token or None,
        "expires_at": None,
    }
    return {
        "config": config,
        "client_options": options,
        "retry_config": {"max_retries": RETRIES_MAX},
        # Keys in `config` would be combined with the environment's session token.
        "credential_provider": (lambda: keys) if settings.aws_access_key_id else None,
    }


def _addressing(settings: S3Settings, environment: Mapping[str, str]) -> dict[str, Any]:
    variable, bucket = environment.get, settings.aws_s3_bucket
    region = settings.aws_s3_region or variable("AWS_REGION") or variable("AWS_DEFAULT_REGION") or "us-east-1"
    inherited = "" if settings.aws_s3_endpoint else variable("AWS_ENDPOINT_URL_S3") or variable("AWS_ENDPOINT_URL")
    amazon = f"s3.{region}.amazonaws.com{'.cn' if region.startswith('cn-') else ''}"
    found = _ENDPOINT.fullmatch(settings.aws_s3_endpoint or inherited or amazon)
    if found is None or int((found[3] or ":0")[1:]) > 0xFFFF:
        raise ObjectStoreError("the S3 endpoint must be a host, or an HTTP or HTTPS URL without a user or a query")
    scheme, host, port, path = found.groups("")
    if scheme == "https" and settings.aws_s3_disable_tls:
        raise ObjectStoreError("aws_s3_disable_tls contradicts an endpoint with https://")
    scheme = scheme or ("http" if settings.aws_s3_disable_tls else "https")
    can_be_subdomain = re.fullmatch("[a-z0-9-]+", bucket) and not _WITHOUT_SUBDOMAINS.fullmatch(host)
    is_virtual = bool(can_be_subdomain) and not (settings.aws_s3_force_path_style or inherited)
    url = f"{scheme}://{bucket + '.' if is_virtual else ''}{host}{port}{path}"
    return {"region": region, "endpoint": url, "aws_endpoint_url_s3": url, "virtual_hosted_style_request": is_virtual}
