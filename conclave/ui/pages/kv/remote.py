"""Runs the code of `kv copy`, `move`, `diff` and `delete -recursive` for a page.

That code (`conclave/copying/`) is written for the command line: it calls a server through a `Remote`, and blocks. So it gets
a thread here. Its `Remote` opens no connection, but hands each request back to the event loop, where the page's `ApiClient`
sends it like the page's other calls.
"""

import asyncio
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor, wait
from typing import Any, Final

from conclave.client.errors import CommandError, Rejected, ServerError, UsageError
from conclave.client.responses import HttpReply, rejection
from conclave.client.settings import Settings
from conclave.copying.remote import Remote
from conclave.sdk.errors import InvalidRequest, PermissionDenied, Unavailable
from conclave.ui.client import ApiClient
from conclave.ui.context import PageContext

PAGES_MAX: Final = 4
"""Pages that do such work at once; others wait."""
_POLL_SECONDS: Final = 1.0
_threads: Final = ThreadPoolExecutor(PAGES_MAX, "kv-page")


async def with_remote[T](ctx: PageContext, work: Callable[[Remote], T]) -> T:
    """Run some bounded work in a thread, and return its result. Failed requests are not repeated.

    The result must not be a lazy iterator of the `Remote`, because that would block the event loop when it is consumed.

    Raises:
        RequestError: an error that does not concern just one secret.
    """
    loop = asyncio.get_running_loop()
    # Reports do not count the reads of a masked client as uses of the secrets.
    remote = Remote(Settings(), sender=_Sender(ctx.api.masked(), loop))
    remote.stop_retrying()
    try:
        return await loop.run_in_executor(_threads, work, remote)
    except Rejected as error:
        if error.status == 403:
            raise PermissionDenied(error.cause) from None
        raise Unavailable(error.cause) from None
    except UsageError as error:
        raise InvalidRequest(str(error)) from None
    except CommandError as error:
        raise Unavailable(str(error)) from None


class _Sender:
    """Takes the place of the HTTP client in a `Remote`. It is called in the thread, and waits for the event loop."""

    def __init__(self, api: ApiClient, loop: asyncio.AbstractEventLoop) -> None:
        self._api = api
        self._loop = loop

    def request(
        self, method: str, path: str, *, params: Mapping[str, Any] | None = None, body: Any = None
    ) -> HttpReply:
        call = asyncio.run_coroutine_threadsafe(self._api.exchange(method, path, params or {}, body), self._loop)
        while not wait([call], _POLL_SECONDS).done:
            # Once the loop has stopped, no response will come, and this thread would keep the process from ending.
            if not self._loop.is_running():
                raise ServerError("the node is stopping")
        reply = HttpReply(*call.result(), method, path)
        if reply.status >= 300:
            raise rejection(reply, "")
        return reply
