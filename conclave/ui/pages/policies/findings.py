"""The errors and warnings of a policy's text, from `sys/policies/check`, with advice for the person who types it."""

import re
from typing import Final, NamedTuple

from conclave.formats.text import plain_lines
from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied, TooLarge
from conclave.ui import filters
from conclave.ui.client import ApiClient

_CURVED_QUOTE: Final = re.compile("[\u2018\u2019\u201c-\u201f\u00ab\u00bb]")
_ADVICE: Final = {
    "invalid capability": "there are create, read, update, patch, delete, list, scan, recover, subscribe, sudo and deny",
    "literal not terminated": "a closing quotation mark is missing",
    "object expected closing RBRACE": "a closing brace is missing",
}
"""What to add to an error, by the start of the parser's message."""


class Finding(NamedTuple):
    kind: str  # "error" or "warning"
    line: int  # 0: the whole text
    message: str


def lines_of(text: str) -> list[str]:
    """Return the lines as the parser counts them."""
    return plain_lines(text).removesuffix("\n").split("\n")


async def findings_of(api: ApiClient, text: str) -> list[Finding] | None:
    """Return the first error, or else the warnings; None if the token may not check, or the node is too old."""
    if not text.strip():
        return [Finding("error", 0, "the policy is empty; write at least a rule or a comment")]
    try:
        found = (await api.write("sys/policies/check", {"policy": text})).data
    except (InvalidRequest, TooLarge) as error:
        return [Finding("error", 0, filters.message(error))]
    except NotFound, PermissionDenied:
        return None
    errors = [_error(lines_of(text), each["line"], each["message"]) for each in found["errors"]]
    return errors + [Finding("warning", each["line"], each["message"]) for each in found["warnings"]]


def _error(lines: list[str], line: int, message: str) -> Finding:
    # An error at the end of the text has the number of the line after the last line break, which `lines` does not include.
    line = min(line, len(lines))
    if message == "literal not terminated" and _CURVED_QUOTE.search(lines[line - 1]):
        return Finding("error", line, f"{message}: quotes must be straight ones")
    advice = [text for start, text in _ADVICE.items() if message.startswith(start)]
    return Finding("error", line, "; ".join([message, *advice]))
