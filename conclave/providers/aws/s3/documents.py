"""The XML documents of S3. Pure. Responses can quote credentials, so only their codes go into messages.

Source: the API reference of Amazon S3.
"""

import re
from collections.abc import Iterable
from datetime import datetime
from html import escape
from typing import Final, NamedTuple
from urllib.parse import unquote_plus
from xml.etree import ElementTree as ET

from conclave.storage.archive.objects import Stamp

_NAMESPACE: Final = "http://s3.amazonaws.com/doc/2006-03-01/"
_NOT_IN_XML: Final = re.compile(r"[\x00-\x08\x0b-\x1f\ufffe\uffff]|&#(?:x0*1?[0-9a-fA-F]|0*(?:[12]?\d|3[01]));")
"""Control characters, literal or as references such as `&#1;`. A server that ignores `encoding-type` sends them in the names
of objects. Most are invalid in XML, so `parse` replaces them, or one such name would make a whole listing unreadable."""
_COLD_CLASSES: Final = frozenset({"DEEP_ARCHIVE", "GLACIER"})
"""An object in these storage classes is *cold*: it cannot be read until it is restored."""
TIERED_SECONDS_MIN: Final = 90 * 86_400
TIERED_BYTES_MIN: Final = 128 << 10
"""From this age and size, Intelligent-Tiering can move an object to an archive tier. No listing shows whether it has."""


class Page(NamedTuple):
    """One page of a listing: the size and time of each object, by its key, and the next page's token; "" on the last page."""

    stamps: dict[str, Stamp]
    token: str


class NotS3(Exception):
    """A response is not the expected document."""


def parse(body: bytes, tag: str) -> ET.Element:
    """Return the root of a document; raise `NotS3` unless it is XML, and the root's name starts with `tag`."""
    text = _NOT_IN_XML.sub(lambda found: " " if found[0] == "\r" else "\ufffd", body.decode(errors="replace").strip())
    try:
        root = ET.fromstring(text)  # noqa: S314  (expat limits entities, and loads no files)
    except ET.ParseError, ValueError:
        raise NotS3 from None
    _, _, name = root.tag.rpartition("}")  # ElementTree gives "{namespace}name".
    if not name.startswith(tag):
        raise NotS3
    return root


def parse_page(body: bytes, now_seconds: float) -> Page:
    """Return a page of a listing, or raise `NotS3`."""
    root = parse(body, "List")
    decoded = unquote_plus if root.findtext("{*}EncodingType") == "url" else str
    found = root.iterfind("{*}Contents")
    try:
        stamps = {decoded(each.findtext("{*}Key", "")): _stamp(each, now_seconds) for each in found}
    except ValueError:
        raise NotS3 from None
    token = root.findtext("{*}NextContinuationToken", "")
    truncated = root.findtext("{*}IsTruncated")
    # Either of these would otherwise pass for a complete listing, although objects are missing from it.
    lists_buckets = root.tag.endswith("ListAllMyBucketsResult")
    lacks_next_token = truncated == "true" and not token
    if lists_buckets or lacks_next_token:
        raise NotS3
    return Page(stamps, "" if truncated == "false" else token)


def _stamp(found: ET.Element, now_seconds: float) -> Stamp:
    modified = datetime.fromisoformat(found.findtext("{*}LastModified") or "1970-01-01T00:00:00Z").timestamp()
    size_bytes = int(found.findtext("{*}Size", ""))
    storage_class = found.findtext("{*}StorageClass")
    if storage_class == "INTELLIGENT_TIERING":
        is_cold = size_bytes >= TIERED_BYTES_MIN and now_seconds - modified >= TIERED_SECONDS_MIN
    else:
        is_cold = storage_class in _COLD_CLASSES and not found.findtext("{*}RestoreStatus/{*}RestoreExpiryDate")
    modified_milliseconds = max(0, round(modified * 1000))
    return Stamp(size_bytes, stored_ns=modified_milliseconds * 1_000_000, is_cold=is_cold)


def error_codes(body: bytes) -> list[str]:
    """Return the code of each error in a response."""
    return [code.decode() for code in re.findall(rb"<Code>([\w.]{1,60})</Code>", body)]


def deletion(keys: Iterable[str]) -> bytes:
    """Return the body of DeleteObjects."""
    objects = "".join(f"<Object><Key>{escape(key)}</Key></Object>" for key in keys)
    return f'<Delete xmlns="{_NAMESPACE}">{objects}<Quiet>true</Quiet></Delete>'.encode()


def completion(tags: Iterable[str]) -> bytes:
    """Return the body of CompleteMultipartUpload, for the parts with these ETags."""
    parts = "".join(
        f"<Part><PartNumber>{number}</PartNumber><ETag>{escape(tag, quote=False)}</ETag></Part>"
        for number, tag in enumerate(tags, 1)
    )
    return f'<CompleteMultipartUpload xmlns="{_NAMESPACE}">{parts}</CompleteMultipartUpload>'.encode()
