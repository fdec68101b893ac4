"""Serves a plugin's methods over gRPC on a Unix socket, counts the calls, and turns errors into one-line statuses.

The plugins are those of kube-apiserver, which is the client here. The protocol has no authentication, so the socket's mode
is the only guard. A call is *refused* if the request itself is at fault, and has *failed* after an outage or a bug.
"""

import errno
import logging
import os
import re
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final, NamedTuple
from urllib.parse import quote

import grpc

from conclave.agent.errors import AgentError, is_final
from conclave.agent.metrics import Metrics
from conclave.agent.threads import described
from conclave.api.sockets.listening import remove_stale
from conclave.client.errors import CommandError, Rejected
from conclave.formats.protobuf import DecodeError

log = logging.getLogger(__name__)

THREADS_MAX: Final = 8
"""For each method, so that calls that wait for the vault do not delay those that are served from memory."""
CALLS_MAX: Final = 1024
"""Calls in progress or waiting for a thread."""
STREAMS_MAX: Final = 256
"""The calls of one connection, each of which takes about 24 kB here. The client holds further calls back, so none fails."""
MESSAGE_BYTES_MAX: Final = 256 << 10
ERROR_CHARACTERS_MAX: Final = 1024
"""An error travels in a header, whose size clients limit."""
PATH_BYTES_MAX: Final = 107
"""Linux's limit for the path of a Unix socket."""
CALL_SECONDS_MAX: Final = 60.0
MARGIN_SECONDS: Final = 0.1
"""A call ends this long before the client's deadline, so that the client learns the reason."""
DRAIN_SECONDS_MAX: Final = 5.0
_LIST_HEAD: Final = re.compile(r"\b\d+ errors? occurred: \* ")
"""The start of the vault's list of errors, as in "1 error occurred: * permission denied"."""
_REFUSALS: Final = {400: grpc.StatusCode.INVALID_ARGUMENT, 403: grpc.StatusCode.PERMISSION_DENIED}


class Method(NamedTuple):
    """A unary method.

    Attributes:
        name: as in the protocol: "FetchKeys".
        request: the class of its request.
        handle: takes the request and a deadline of `time.monotonic`, and returns the response or raises `CommandError`.
    """

    name: str
    request: Any
    handle: Callable[[Any, float], Any]


class Server:
    """A gRPC server that offers the same methods under each name in `services`.

    Raises:
        AgentError: the socket cannot be created.
    """

    def __init__(self, socket: str, services: Sequence[str], methods: Sequence[Method], metrics: Metrics) -> None:
        self._path = Path(socket.removeprefix("unix://")).absolute()
        handlers = {method.name: grpc.unary_unary_rpc_method_handler(_Handler(method, metrics)) for method in methods}
        self._server = grpc.server(
            ThreadPoolExecutor(1),  # gRPC needs a pool here, but each `_Handler` brings its own.
            [grpc.method_handlers_generic_handler(service, handlers) for service in services],
            options=[
                ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
                ("grpc.max_concurrent_streams", STREAMS_MAX),
                ("grpc.http.overload_protection", 0),  # it would refuse calls of a client that obeys the limit
                ("grpc.http2.bdp_probe", 0),
            ],
            maximum_concurrent_rpcs=CALLS_MAX,
        )
        if socket.startswith("@"):
            raise AgentError(f"cannot listen on {socket}: an abstract socket has no mode; use a path")
        try:
            self._bind()
        except (OSError, ValueError) as error:
            is_used = isinstance(error, OSError) and error.errno == errno.EADDRINUSE
            reason = "another process is serving it" if is_used else getattr(error, "strerror", error)
            raise AgentError(f"cannot listen on {self._path}: {reason}") from error

    def start(self) -> None:
        """Accept calls."""
        self._server.start()
        log.info("serving", extra={"socket": str(self._path)})

    def close(self) -> None:
        """Reject new calls, and give running ones some time to finish."""
        self._server.stop(DRAIN_SECONDS_MAX).wait()

    def _bind(self) -> None:
        path = self._path
        if len(bytes(path)) > PATH_BYTES_MAX:
            raise ValueError(f"the path is longer than {PATH_BYTES_MAX} bytes")
        path.parent.mkdir(0o700, parents=True, exist_ok=True)
        remove_stale(path)  # gRPC would also replace a socket that is in use
        if os.path.lexists(path):
            raise ValueError("it exists and is not a socket")
        mask = os.umask(0o177)  # gRPC listens as soon as it binds, so a chmod would come too late
        try:
            self._server.add_insecure_port(f"unix:{quote(bytes(path))}")
        except RuntimeError:
            raise ValueError("check that the plugin's user can write to its directory") from None
        finally:
            os.umask(mask)
        path.chmod(0o600)  # a default ACL of the directory overrides the mask


class _Handler:
    """Runs the calls of one method."""

    def __init__(self, method: Method, metrics: Metrics) -> None:
        self.experimental_thread_pool = ThreadPoolExecutor(THREADS_MAX, method.name)  # gRPC looks for this name
        self._method = method
        self._metrics = metrics
        self._name = re.sub(r"(?<=.)(?=[A-Z])", "_", method.name).lower()  # "FetchKeys" becomes "fetch_keys"
        metrics.add_counter(f"{self._name}.success", f"{method.name} calls that succeeded.")
        metrics.add_counter(f"{self._name}.refused", f"{method.name} calls that were refused.")
        metrics.add_counter(f"{self._name}.failure", f"{method.name} calls that failed.")
        metrics.add_counter(f"{self._name}.seconds", f"Total duration of {method.name} calls.")

    def __call__(self, request: bytes, context: Any) -> bytes:
        began_at = time.monotonic()
        outcome = "success"
        deadline = began_at + min(context.time_remaining(), CALL_SECONDS_MAX) - MARGIN_SECONDS
        try:
            message = self._method.request.FromString(request)
            response = self._method.handle(message, deadline)
            return bytes(response.SerializeToString())
        except Exception as error:  # noqa: BLE001  (the thread's edge: gRPC would log a traceback and send its text)
            code, reason = _status(error)
            reason = " ".join(_LIST_HEAD.sub("", reason).split())[:ERROR_CHARACTERS_MAX]
            outcome = "failure" if code in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.INTERNAL) else "refused"
            event = "call refused" if outcome == "refused" else "call failed"
            log.warning(event, extra={"method": self._method.name, "reason": reason})
            context.set_code(code)
            context.set_details(reason)
            return b""
        finally:
            self._metrics.count(f"{self._name}.{outcome}")
            self._metrics.count(f"{self._name}.seconds", time.monotonic() - began_at)


def _status(error: Exception) -> tuple[Any, str]:
    """Return the gRPC status code and the reason for an error."""
    if isinstance(error, DecodeError):
        return grpc.StatusCode.INVALID_ARGUMENT, "the request is not a valid message"
    if isinstance(error, Rejected) and is_final(error):
        # The vault has rejected the request itself, and is not just busy.
        refusal = _REFUSALS.get(error.status, grpc.StatusCode.FAILED_PRECONDITION)
        if error.status == 400 and error.cause:
            # A rule of the vault has refused the request. The reason is for kubectl's user, so it has only the vault's words.
            return refusal, error.cause
        return refusal, str(error)
    code = grpc.StatusCode.UNAVAILABLE if isinstance(error, CommandError) else grpc.StatusCode.INTERNAL
    return code, described(error)
