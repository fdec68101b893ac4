"""Opens the object store that a URL names."""

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TypeAlias
from urllib.parse import unquote

from conclave.storage.archive.directory import DirectoryStore
from conclave.storage.archive.objects import ObjectStore
from conclave.storage.archive.s3 import S3Settings, S3Store
from conclave.storage.errors import ObjectStoreError

OpenBucket: TypeAlias = Callable[[str, str], ObjectStore]
"""Takes a bucket and a prefix."""


def open_url(url: str, open_bucket: OpenBucket | Mapping[str, str]) -> ObjectStore:
    """Open `file:///DIRECTORY` or `s3://BUCKET/PREFIX`; raises `ObjectStoreError`."""
    scheme, _, rest = url.partition("://")
    host, _, path = rest.partition("/")
    if scheme == "file" and not host and path and unquote(path).isprintable():
        return DirectoryStore(Path("/", unquote(path)))
    if scheme != "s3" or not host:
        raise ObjectStoreError("the URL of an archive is file:///DIRECTORY or s3://BUCKET/PREFIX")
    if callable(open_bucket):
        return open_bucket(host, path)
    environment = open_bucket
    settings = S3Settings(
        aws_s3_bucket=host,
        aws_access_key_id=environment.get("AWS_ACCESS_KEY_ID", ""),
        aws_secret_access_key=environment.get("AWS_SECRET_ACCESS_KEY", ""),
        aws_session_token=environment.get("AWS_SESSION_TOKEN", ""),
    )
    return S3Store(settings, path, environment)
