"""A server with Vault's API, for many requests from several threads.

Requests are repeated after status 412, 429 and 5xx, and after a lost connection, so writes must be safe to repeat. An error
that concerns one path is a `Refused`; every other `ServerError` ends the command.
"""

import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from http import HTTPStatus
from itertools import count
from typing import Any, Final, Protocol

from conclave.client.api import Client
from conclave.client.errors import NEEDS_APPROVAL, Intercepted, Missing, NoResponse, Rejected, ServerError
from conclave.client.responses import HttpReply, json_object
from conclave.client.settings import NO_APPROVAL, Settings
from conclave.formats import typed_json
from conclave.formats.backoff import backoff_seconds
from conclave.formats.typed_json import Raw
from conclave.importing.values import without_values

THREADS: Final = 8
FIRST_PAUSE_SECONDS: Final = 0.1
PAUSE_SECONDS_MAX: Final = 5.0
RETRIES_MAX: Final = 12
"""About half a minute: longer than an election."""
RATE_LIMIT_RETRIES_MAX: Final = 80
"""About five minutes."""
INTERNAL_ERROR_RETRIES_MAX: Final = 3
"""Vault also has status 500 for some invalid requests, which never succeed."""
MESSAGE_CHARACTERS_MAX: Final = 400
ONLY_LISTED: Final = "The source lists it, but a read finds nothing."
_LISTING: Final = {"list": "true"}


class Refused(ServerError):
    """The server rejected a request for one path; requests for others may succeed.

    Args:
        sent: the request's fields. The server's message may quote their values, so those are removed from it.

    Attributes:
        body: that of a response with status 404; otherwise empty.
        is_absent: whether the response means that nothing is stored at the path.
    """

    def __init__(self, method: str, path: str, error: Rejected, sent: Any = None) -> None:
        warnings = _warnings_of(error)
        said = " ".join(without_values(" ".join(error.messages or warnings), sent).split())
        said = said.removeprefix("1 error occurred: * ")
        super().__init__(f"{method} {path}: status {error.status}: {said[:MESSAGE_CHARACTERS_MAX] or 'no message'}")
        self.status = error.status
        self.body = error.body if isinstance(error, Missing) else b""
        self.needs_approval = NEEDS_APPROVAL in said
        # Two other cases have status 404, too: the wrong path of a kv mount, which comes with a warning, and a mount whose
        # plugin does not run ("backend is nil").
        self.is_absent = isinstance(error, Missing) and not warnings and "backend is nil" not in said

    @property
    def is_denied(self) -> bool:
        return self.status == HTTPStatus.FORBIDDEN

    @property
    def is_unsupported(self) -> bool:
        """Whether the server lacks this operation. Products and editions differ in their operations."""
        return self.status == HTTPStatus.METHOD_NOT_ALLOWED

    def remedy(self, otherwise: str) -> str:
        """Return what the operator can do."""
        if self.needs_approval:
            return "Bulk operations ask for no approvals; read, write or delete this path by itself."
        return "Try again with a token that may do this." if self.is_denied else otherwise


class Sender(Protocol):
    """Sends one request, like `Client`."""

    def request(self, method: str, path: str, *, params: Mapping[str, Any] | None, body: Any) -> HttpReply: ...


class Remote:
    """One server, over HTTP unless there is a `sender`. Paths may start with a namespace."""

    def __init__(self, settings: Settings, *, is_read_only: bool = False, sender: Sender | None = None) -> None:
        # With `NO_APPROVAL`, a request that needs an approval is denied instead of stored. The client makes no retries,
        # because `_send` does.
        headers = (*settings.headers, NO_APPROVAL)
        self._client = Client(settings._replace(retries_max=0, headers=headers), keeps_alive=True)
        self._sender: Sender = sender or self._client
        self.namespace = settings.namespace
        self._is_read_only = is_read_only
        self._has_responded = False  # True once the server itself has responded, so the address is right
        self._is_stopping = threading.Event()

    def close(self) -> None:
        self._client.close()

    def stop_retrying(self) -> None:
        """Let all threads that wait for another attempt fail at once."""
        self._is_stopping.set()

    def read[T](
        self, path: str, as_type: type[T], params: Mapping[str, str] | None = None, *, with_deleted: bool = False
    ) -> T | None:
        """Return the `data` of a path; None if it does not exist.

        A deleted version of a secret has status 404, but its response has `data`, too. `with_deleted` returns that.

        Raises:
            Refused, ServerError: see the module's docstring; the same holds for all methods here.
        """
        try:
            reply = self._send("GET", path, params, None)
        except Refused as error:
            if with_deleted and json_object(error.body).get("data"):
                return _data_of(error.body, as_type, path)
            # A 404 with warnings is not `is_absent`. But if the request had parameters other than `list`, the warning may
            # only say that the server ignores them, so the path counts as missing. Only a 404 has an `error.body`.
            if error.is_absent or (error.body and params not in (None, _LISTING)):
                return None
            raise
        return _data_of(reply.body, as_type, reply.url)

    def get(self, path: str, params: Mapping[str, str]) -> dict[str, Any]:
        """Read, and return the response with its envelope. A missing path is a `Refused`."""
        return self._send("GET", path, params, None).json()

    def fields(self, path: str) -> dict[str, Any] | None:
        """Return the fields at a path; None if it does not exist."""
        return self.read(path, dict[str, Any])

    def names(self, path: str) -> list[str]:
        """Return the sorted names in a folder.

        A policy of OpenBao can shorten a listing without notice, so this asks for more until there are none.
        """
        found: set[str] = set()
        params = dict(_LISTING)
        while page := (self.read(path, dict[str, Any], params) or {}).get("keys"):
            if found.issuperset(page):  # A server that ignores `after` repeats its listing.
                break
            found.update(page)
            params["after"] = page[-1]
        return sorted(found)

    def is_listed(self, path: str) -> bool:
        """Tell whether the folder of a path has its name now."""
        folder = path.removesuffix("/").rpartition("/")[0] + "/"
        return path.removeprefix(folder) in self.names(folder)

    def routes(self, mount: str) -> dict[str, dict[str, Any]]:
        """Return the OpenAPI operations of a mount by their relative paths; none if it has no path help."""
        try:
            described = self._send("GET", mount, {"help": "1"}, None).json().get("openapi") or {}
        except Refused as error:
            if error.is_absent:
                return {}
            raise
        return {path.strip("/"): each for path, each in (described.get("paths") or {}).items()}

    def write(self, path: str, fields: Any, params: Mapping[str, str] | None = None) -> dict[str, Any]:
        """Write, and return the response with its envelope."""
        return self._send("POST", path, params, fields).json()

    def delete(
        self, path: str, params: Mapping[str, str] | None = None, is_needed: Callable[[], bool] | None = None
    ) -> None:
        """Delete a path. `is_needed` is asked right before each attempt; if it returns False, nothing more is sent."""
        self._send("DELETE", path, params, None, is_needed)

    def _send(
        self,
        method: str,
        path: str,
        params: Mapping[str, str] | None,
        fields: Any,
        is_needed: Callable[[], bool] | None = None,
    ) -> HttpReply:
        assert method == "GET" or not self._is_read_only, "a source is only read, and so is the target of a dry run"
        body = None if fields is None else typed_json.encode(fields)
        for attempt in count():
            if is_needed and not is_needed():
                return HttpReply(HTTPStatus.NO_CONTENT, b"", method, path)
            try:
                reply = self._sender.request(method, path, params=params, body=body)
                break
            except (Rejected, NoResponse) as error:
                if not isinstance(error, NoResponse | Intercepted):  # `Intercepted` is the response of a proxy.
                    self._has_responded = True
                pause_seconds = backoff_seconds(attempt + 1, FIRST_PAUSE_SECONDS, PAUSE_SECONDS_MAX)
                if attempt < self._retries_after(error):
                    is_stopping = self._is_stopping.wait(pause_seconds)  # This is the pause before the next attempt.
                    if not is_stopping:
                        continue
                if isinstance(error, Rejected) and _concerns_one_path(error):
                    raise Refused(method, path, error, fields) from None
                raise
        self._has_responded = True
        return reply

    def _retries_after(self, error: Rejected | NoResponse) -> int:
        if isinstance(error, NoResponse | Intercepted):
            return RETRIES_MAX if self._has_responded else 0  # a wrong address fails at once
        if error.status == HTTPStatus.TOO_MANY_REQUESTS:
            return RATE_LIMIT_RETRIES_MAX
        if error.status == HTTPStatus.INTERNAL_SERVER_ERROR:
            return INTERNAL_ERROR_RETRIES_MAX
        is_upgrading = any("Upgrading from non-versioned" in message for message in error.messages)  # a new kv mount
        return RETRIES_MAX if is_upgrading or _is_unavailable(error) else 0


def _data_of[T](body: bytes, as_type: type[T], source: str) -> T | None:
    try:
        data = typed_json.decode(body or b"{}", dict[str, Raw]).get("data", b"null")
        return None if data == b"null" else typed_json.decode(data, as_type)
    except ValueError, RecursionError:
        raise ServerError(f"the response of {source} is not one of Vault's API") from None


def _warnings_of(error: Rejected) -> list[str]:
    try:
        return [str(each) for each in json_object(error.body)["warnings"]] if isinstance(error, Missing) else []
    except LookupError, TypeError:
        return []


def _is_unavailable(error: Rejected) -> bool:
    # These are 412, 429, and 502 and above: the server cannot serve the request now, whatever its path.
    return error.status > HTTPStatus.NOT_IMPLEMENTED or error.status in (
        HTTPStatus.PRECONDITION_FAILED,
        HTTPStatus.TOO_MANY_REQUESTS,
    )


def _concerns_one_path(error: Rejected) -> bool:
    if isinstance(error, Missing):
        return True
    if _is_unavailable(error):
        return False
    is_token_invalid = any("invalid token" in message for message in error.messages)
    return not is_token_invalid


def concurrently[T, R](work: Callable[[T], R], items: Iterable[T], *remotes: Remote) -> Iterator[R]:
    """Yield the results in the order of the items, taking only a few items in advance.

    After an error or an interruption, `remotes` stop retrying, so that the threads end soon.
    """
    pending: deque[Future[R]] = deque()
    with ThreadPoolExecutor(THREADS) as pool:
        try:
            for item in items:
                pending.append(pool.submit(work, item))
                if len(pending) >= 2 * THREADS:
                    yield pending.popleft().result()
            while pending:
                yield pending.popleft().result()
        except BaseException:
            for remote in remotes:
                remote.stop_retrying()
            pool.shutdown(cancel_futures=True)
            raise
