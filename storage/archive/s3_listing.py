"""Lists a bucket whose foreign names obstore cannot list.

The library fails a whole page if one name has `//`, `.`, `..` or a control character, and it cannot ask for a part of a name.
So it only signs the requests here, and they are sent and parsed without it. A signed URL is a credential: no message has it.

Source: ListObjectsV2 in the API reference of Amazon S3.
"""

import http.client
import re
import ssl
import urllib.request
from datetime import datetime
from typing import Final, NamedTuple
from urllib.parse import quote, unquote_plus, urlencode
from xml.etree import ElementTree as ET

from conclave.storage.archive import objects
from conclave.storage.errors import ObjectStoreError

PAGE_BYTES_MAX: Final = 16 << 20
"""A page has 1,000 names of up to 1,024 bytes, and each byte may be escaped."""
NOT_S3: Final = "the response is not that of S3"
_NOT_IN_XML: Final = re.compile(r"[\x00-\x08\x0b-\x1f\ufffe\uffff]|&#(?:x0*1?[0-9a-fA-F]|0*(?:[12]?\d|3[01]));")
"""Control characters, which a server sends if it ignores `encoding-type`."""


class Page(NamedTuple):
    """The objects by their keys, and the token of the next page; empty after the last."""

    stamps: dict[str, objects.Stamp]
    token: str


def query(prefix: str, after: str, token: str) -> str:
    """Return the query for a page of the objects directly below a prefix."""
    fields = {"list-type": "2", "delimiter": "/", "encoding-type": "url", "prefix": prefix}
    fields |= {"continuation-token": token} if token else {"start-after": after}
    return urlencode({name: value for name, value in fields.items() if value}, quote_via=quote)


def fetch_page(url: str, authorities: bytes | None) -> Page:
    """Send a signed request, and follow no redirect. It blocks.

    Raises:
        ObjectStoreError: the message is only the reason.
    """
    opener = urllib.request.OpenerDirector()
    try:
        opener.add_handler(urllib.request.ProxyHandler())
        opener.add_handler(_https(authorities) if url.startswith("https:") else urllib.request.HTTPHandler())
        with opener.open(url, timeout=objects.STEP_SECONDS_MAX) as response:
            status, text = response.status, response.read(PAGE_BYTES_MAX).decode(errors="replace")
    except (OSError, ValueError, http.client.HTTPException) as error:
        cause = getattr(error, "reason", error)
        raise ObjectStoreError(
            f"the connection failed: {getattr(cause, 'strerror', '') or type(cause).__name__}"
        ) from None
    if status != 200:
        code = re.search(r"<Code>(\w{1,40})<", text)
        raise ObjectStoreError(f"status {status}, {code[1]}" if code else f"status {status}")
    return parse_page(text)


def _https(authorities: bytes | None) -> urllib.request.HTTPSHandler:
    context = ssl.create_default_context()
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # On from Python 3.13; the library accepts such certificates.
    if authorities:
        context.load_verify_locations(cadata=authorities.decode("ascii", "ignore"))
    return urllib.request.HTTPSHandler(context=context)


def parse_page(text: str) -> Page:
    """Return the content of a response; raises `ObjectStoreError` unless it is a complete listing."""
    try:
        root = ET.fromstring(_NOT_IN_XML.sub("\ufffd", text))  # noqa: S314  (expat limits entities, and loads no files)
        decoded = unquote_plus if root.findtext("{*}EncodingType") == "url" else str
        found = root.iterfind("{*}Contents")
        stamps = {decoded(each.findtext("{*}Key", "")): _parse_stamp(each) for each in found}
    except (ET.ParseError, ValueError):
        raise ObjectStoreError(NOT_S3) from None
    token, is_truncated = root.findtext("{*}NextContinuationToken", ""), root.findtext("{*}IsTruncated") == "true"
    if not root.tag.endswith("ListBucketResult") or (is_truncated and not token):
        raise ObjectStoreError(NOT_S3)
    return Page(stamps, token)


def _parse_stamp(found: ET.Element) -> objects.Stamp:
    modified = datetime.fromisoformat(found.findtext("{*}LastModified") or "1970-01-01T00:00:00Z")
    return stamp_of(int(found.findtext("{*}Size", "")), modified)


def stamp_of(size_bytes: int, modified: datetime) -> objects.Stamp:
    return objects.Stamp(size_bytes, max(0, round(modified.timestamp() * 1000)) * 1_000_000)
