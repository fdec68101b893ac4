"""Sends a streamed response piece by piece, for the API and for pages. It is never held as a whole."""

import asyncio
import logging
from collections.abc import Iterable
from typing import Final

from starlette.requests import Request as HttpRequest
from starlette.types import Send

from conclave.sdk.engine import Download
from conclave.sdk.errors import RequestError

log = logging.getLogger(__name__)

SEND_SECONDS_MAX: Final = 60.0
"""Time limit for sending one piece. The download of a snapshot keeps the state open, which a slow client must not
prolong."""


async def send_download(
    download: Download, headers: Iterable[tuple[bytes, bytes]], http_request: HttpRequest, send: Send
) -> None:
    """Send a download, and close it.

    The status 200 goes out first, so a later failure is only logged. The client notices the failure because the body lacks
    the empty chunk that ends a complete response.
    """
    try:
        async with asyncio.timeout(SEND_SECONDS_MAX):
            await send({"type": "http.response.start", "status": 200, "headers": list(headers)})
        async for piece in download:
            if await http_request.is_disconnected():
                return
            async with asyncio.timeout(SEND_SECONDS_MAX):
                await send({"type": "http.response.body", "body": piece, "more_body": True})
        await send({"type": "http.response.body", "body": b""})
    except TimeoutError:
        log.warning("disconnected a client that reads a download too slowly")
    except asyncio.CancelledError:  # only a stopping listener cancels, and uvicorn would log a traceback
        log.info("a download was interrupted", extra={"reason": "this node is stopping"})
    except RequestError as error:
        log.warning("a download was interrupted", extra={"reason": str(error)})
    finally:
        download.close()
