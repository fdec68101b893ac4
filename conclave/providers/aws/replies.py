"""The XML responses of AWS's query protocol. Pure.

IAM and STS use this protocol. A call names an *action*, such as "GetUser". Its response is the element `<GetUserResponse>`
with a `<GetUserResult>` in it, or a document with an `<Error>`, which has a `<Code>` and a `<Message>`.

Rules it enforces:

* A document is UTF-8, small, and has no DTD, so entities cannot expand it.
* A success must be the response to the action that was called. Anything else means that AWS is unavailable.
* Messages quote one line of AWS's text, without the secrets of the call.
"""

import re
from collections.abc import Iterable
from contextlib import suppress
from datetime import datetime
from typing import Final
from xml.etree import ElementTree as ET

from conclave.sdk.connectors.http_client import REASON_CHARACTERS_MAX, Reply
from conclave.sdk.connectors.retries import is_transient
from conclave.sdk.errors import InvalidRequest, Unavailable

DOCUMENT_BYTES_MAX: Final = 256 * 1024
TAGS_MAX: Final = 5_000
"""With `DOCUMENT_BYTES_MAX`, this keeps parsing within a few milliseconds. A page has at most 100 items."""
_THROTTLED: Final = frozenset(
    {"Throttling", "ThrottlingException", "RequestLimitExceeded", "RequestThrottled", "TooManyRequestsException"}
)
_BUSY: Final = frozenset({"ConcurrentModification", "EntityTemporarilyUnmodifiable", "PriorRequestNotComplete"})
_CODE: Final = re.compile(r"[\w.]{1,64}", re.ASCII)


class AwsError(InvalidRequest):
    """AWS rejected a call, which therefore had no effect.

    Attributes:
        code: AWS's name of the error, such as "NoSuchEntity".
    """

    def __init__(self, message: str, code: str = "") -> None:
        super().__init__(message)
        self.code = code


class Result:
    """An element of a response. Paths are relative to it, and have no namespaces: "User/Arn"."""

    def __init__(self, element: ET.Element, action: str) -> None:
        self._element = element
        self._action = action

    def find(self, path: str = ".") -> str:
        """Return the text of an element; empty if there is none."""
        return (self._element.findtext(path) or "").strip()

    def text(self, path: str = ".", form: re.Pattern[str] | None = None) -> str:
        """Return the text of an element that must occur once.

        Raises:
            Unavailable: it does not, is empty, or does not match `form`.
        """
        text = self.find(path)
        occurs_once = len(self._element.findall(path)) == 1
        if not text or not occurs_once:
            raise self._invalid(path)
        if form is not None and not form.fullmatch(text):
            raise self._invalid(path)
        return text

    def time(self, path: str) -> float:
        """Return a time as seconds since 1970; errors as for `text`."""
        with suppress(ValueError):
            moment = datetime.fromisoformat(self.text(path))
            if moment.tzinfo is not None:
                return moment.timestamp()
        raise self._invalid(path)

    def all(self, path: str) -> list[Result]:
        """Return all elements at a path, such as "Groups/member"."""
        return [Result(each, self._action) for each in self._element.findall(path)]

    def _invalid(self, path: str) -> Unavailable:
        return Unavailable(f"AWS responded to {self._action} without a valid {'item' if path == '.' else path}")


def parse_reply(reply: Reply, action: str, secrets: Iterable[str] = ()) -> Result:
    """Return the element `<ACTIONResult>` of a response; an empty one for an action without a result.

    Raises:
        AwsError: AWS rejected the call.
        Unavailable: it failed, throttled the call, or sent something else.
    """
    root = _document(reply.body)
    if reply.status == 200 and root is not None and root.tag == f"{action}Response":
        results = root.findall(f"{action}Result")
        if len(results) <= 1:
            return Result(results[0] if results else ET.Element("empty"), action)
    code = _code(root)
    if root is None or not code or reply.status < 400:
        raise Unavailable(f"AWS responded to {action} with status {reply.status} and an unexpected body")
    said = (root.findtext(".//Error/Message") or "").strip().partition("\n")[0]
    for secret in filter(None, secrets):
        said = said.replace(secret, "[secret]")
    text = f"{action} failed: {code}"
    if said:
        text += f": {said[:REASON_CHARACTERS_MAX]}"
    is_temporary = reply.status >= 500 or reply.status == 429 or code in _THROTTLED | _BUSY
    raise Unavailable(text) if is_temporary else AwsError(text, code)


def error_code(reply: Reply) -> str:
    """Return AWS's name of the error in a response; empty if there is none."""
    return _code(_document(reply.body)) if reply.status >= 400 else ""


def is_deferred(reply: Reply) -> bool:
    """Tell whether AWS refused a call for the moment, without an effect."""
    return reply.status == 429 or error_code(reply) in _THROTTLED | _BUSY


def is_retryable(reply: Reply) -> bool:
    """Tell whether an idempotent call should be repeated."""
    return is_transient(reply) or is_deferred(reply)


def _code(root: ET.Element | None) -> str:
    code = "" if root is None else (root.findtext(".//Error/Code") or "").strip()
    return code if _CODE.fullmatch(code) else ""


def _document(body: bytes) -> ET.Element | None:
    if len(body) > DOCUMENT_BYTES_MAX or body.count(b"<") > TAGS_MAX:
        return None
    # Zero bytes could make the parser read the text as UTF-16, in which this search would miss a DTD.
    if b"<!DOCTYPE" in body or b"\0" in body:
        return None
    try:
        root = ET.fromstring(body.decode("utf-8-sig").strip())  # noqa: S314  # it has no DTD
    except ET.ParseError, ValueError:
        return None
    for element in root.iter():
        element.tag = element.tag.rpartition("}")[2]  # "{namespace}User" becomes "User"
    return root
