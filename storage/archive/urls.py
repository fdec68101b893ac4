"""Opens the object store that a URL names."""

from collections.abc import Callable
from pathlib import Path
from urllib.parse import unquote

from conclave.storage.archive.directory import DirectoryStore
from conclave.storage.archive.objects import ObjectStore
from conclave.storage.errors import ObjectStoreError

type OpenBucket = Callable[[str, str], ObjectStore]
"""Takes a bucket and a prefix."""


def open_url(url: str, open_bucket: OpenBucket) -> ObjectStore:
    """Open `file:///DIRECTORY` or `s3://BUCKET/PREFIX`; raises `ObjectStoreError`."""
    scheme, _, rest = url.partition("://")
    host, _, path = rest.partition("/")
    if scheme == "file" and not host and path and unquote(path).isprintable():
        return DirectoryStore(Path("/", unquote(path)))
    if scheme != "s3" or not host:
        raise ObjectStoreError("the URL of an archive is file:///DIRECTORY or s3://BUCKET/PREFIX")
    return open_bucket(host, path)
