"""Errors of commands and of the agent; each has its exit code.

The codes are Vault's, and scripts rely on them: 1 for local errors (arguments, flags, files, output formats), 2 for a server
that rejected the request or cannot be reached.
"""

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from conclave.client.settings import Settings

EXIT_OK: Final = 0
EXIT_LOCAL: Final = 1
EXIT_SERVER: Final = 2
EXIT_UNKNOWN_COMMAND: Final = 127
EXIT_INTERRUPTED: Final = 130
NEEDS_APPROVAL: Final = "this request needs an approval"
"""The server's words, in a denial and in the warning of a request that waits for an approval (`Held`)."""
NO_NAMESPACE: Final = "namespace not found"


class Attempt(NamedTuple):
    """A request that has failed. The advice that follows its error message is derived from it."""

    settings: Settings
    method: str
    path: str
    url: str


class CommandError(Exception):
    """Aborts the command; the message goes to stderr."""

    exit_code = EXIT_LOCAL


class UsageError(CommandError):
    """The arguments or flags are invalid."""


class ServerError(CommandError):
    """The server rejected the request, sent an invalid response, or was unreachable."""

    exit_code = EXIT_SERVER
    attempt: Attempt | None = None


class Rejected(ServerError):
    """The server returned an error status.

    Attributes:
        messages: the server's own error messages; `cause` has them in one line.
        status: the HTTP status by which callers judge the error.
        received_status: the one in the response; it differs from `status` only for `Intercepted`.
    """

    def __init__(self, text: str, status: int, messages: Sequence[str] = ()) -> None:
        super().__init__(text)
        self.status = self.received_status = status
        self.messages = list(messages)
        self.cause = " ".join("; ".join(messages).split())


class Missing(Rejected):
    """Status 404; the body may contain more, such as the metadata of a deleted version."""

    def __init__(self, text: str, *, body: bytes, messages: list[str]) -> None:
        super().__init__(text, status=404, messages=messages)
        self.body = body


class Intercepted(Rejected):
    """A proxy seems to have responded in the server's place. That is an outage, so a status below 502 counts as 502.

    Attributes:
        document: the body, if a plugin of Vault could have sent it instead of a proxy; otherwise None.
    """

    def __init__(self, cause: str, received_status: int, document: dict[str, Any] | None = None) -> None:
        super().__init__(cause, max(received_status, 502), [cause])
        self.received_status = received_status
        self.document = document


class Unreachable(ServerError):
    """The server's address, or the target of a redirect, cannot be used; or there was no response."""


class NoResponse(Unreachable):
    """Connecting, sending or reading failed: connection refused, unknown host, failed TLS, timeout.

    Attributes:
        reason: the cause, without the request's method and URL.
        is_sent: whether the whole request was sent, so that it may have had its effect.
    """

    def __init__(self, method: str, url: str, reason: str, *, is_sent: bool = True) -> None:
        super().__init__(f'{method.capitalize()} "{url}": {reason}')
        self.reason = reason
        self.is_sent = is_sent


class Held(CommandError):
    """The server has stored the request for approval instead of running it.

    Attributes:
        response: has the request's wrapping token, which runs the request when it is unwrapped after the approval.
        is_from_conclave: whether the response has the warning `NEEDS_APPROVAL`, by which Conclave marks such a request.
    """

    exit_code = EXIT_SERVER

    def __init__(self, path: str, response: dict[str, Any], *, is_from_conclave: bool) -> None:
        super().__init__(
            f"The request for {path} needs an approval, and has not run yet.\n"
            f"An approver runs: conclave approval approve {response['wrap_info'].get('accessor')}"
        )
        self.response = response
        self.is_from_conclave = is_from_conclave


class OutputOnly(CommandError):
    """The request must be shown instead of sent (`-output-curl-string`, `-output-policy`); the message goes to stdout."""

    exit_code = EXIT_OK
