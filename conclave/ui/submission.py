"""Reads a submitted form, within limits. Forms are URL-encoded; scripts put the text of a chosen file into a field."""

import asyncio
from typing import Final
from urllib.parse import parse_qsl

from starlette.datastructures import ImmutableMultiDict
from starlette.requests import ClientDisconnect
from starlette.requests import Request as HttpRequest

from conclave.api.listener_context import ListenerContext
from conclave.api.protocol.translate import FORM
from conclave.sdk.errors import InvalidRequest, TooLarge, UnsupportedContent

FORM_BYTES_MAX: Final = 4 << 20
"""Escapes can triple the size of a secret, which has at most 1 MiB."""
ANONYMOUS_FORM_BYTES_MAX: Final = 128 << 10
"""Without a session, and for logins: enough for the OpenPGP keys of an initialisation."""
FORM_FIELDS_MAX: Final = 5000
_LARGE_FORM_BYTES: Final = 16 << 10
"""A form of this size or more is parsed in a thread, so that it does not block the event loop."""

Fields = ImmutableMultiDict[str, str]


async def read_form(request: HttpRequest, bytes_max: int, listener: ListenerContext) -> Fields:
    """Return the fields of a POST. Browsers send each line break as CRLF; here it is LF.

    Raises:
        RequestError: the body is not a form, exceeds a limit, or arrives too late.
    """
    if request.headers.get("content-type", "").partition(";")[0].strip().lower() != FORM:
        raise UnsupportedContent(f"a form must be sent as {FORM}")
    too_large = TooLarge(f"this form is larger than its limit of {bytes_max >> 10} KiB")
    if int(request.headers.get("content-length", 0)) > bytes_max:
        raise too_large
    body = bytearray()
    # The listener limits the memory of all unfinished requests together. `hold` tells it the present size of this body, and
    # returns False if the listener has ended this request to make room.
    hold = request.state.caller.hold
    try:
        async with asyncio.timeout(listener.read_seconds_max or None):  # 0 means no limit.
            async for piece in request.stream():
                body += piece
                if len(body) > bytes_max:
                    raise too_large
                if not hold(len(body)):
                    raise ClientDisconnect
        return _parse(body) if len(body) < _LARGE_FORM_BYTES else await asyncio.to_thread(_parse, body)
    except TimeoutError:
        raise InvalidRequest(f"the form did not arrive within {listener.read_seconds_max} seconds") from None
    finally:
        hold(0)  # The body no longer counts.


def _parse(body: bytearray) -> Fields:
    try:
        pairs = parse_qsl(body.decode(), keep_blank_values=True, errors="strict", max_num_fields=FORM_FIELDS_MAX)
    except UnicodeDecodeError:
        raise InvalidRequest("the form is not UTF-8") from None
    except ValueError:
        raise InvalidRequest(f"a form has at most {FORM_FIELDS_MAX} fields") from None
    return Fields([(name, value.replace("\r\n", "\n")) for name, value in pairs])
