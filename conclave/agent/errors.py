"""The agent's own error, and the tests by which it classifies a failed request. Each message is one line without secrets.

A request fails with one of the client's errors (`client/errors.py`):

* `NoResponse`: connecting, sending or reading has failed.
* `Rejected`: the response has an error status.
* `Intercepted`, a kind of `Rejected`: a proxy between the agent and the server has responded in the server's place. Its
  `status` is always 502 or more, and `received_status` is the one that the proxy has sent.
"""

from typing import Final

from conclave.client.errors import CommandError, Intercepted, NoResponse, Rejected
from conclave.formats.redaction import redacted

SEALED: Final = "Vault is sealed"
SECONDARY: Final = "path disabled in replication DR secondary mode"
_TEMPORARY_STATUSES: Final = (408, 412, 429)  # Request Timeout, Precondition Failed, Too Many Requests


class AgentError(CommandError):
    """A step failed in the agent itself. Requests raise the client's errors, so catch `CommandError` around them."""

    def __init__(self, text: str) -> None:
        super().__init__(redacted(text))


def is_final(error: CommandError) -> bool:
    """Tell whether the server rejected the request itself, as opposed to being unavailable or busy."""
    return isinstance(error, Rejected) and error.status < 500 and error.status not in _TEMPORARY_STATUSES


def is_denial(error: CommandError) -> bool:
    """Tell whether the token may lack a right, or be revoked.

    A proxy's 401 or 403 counts, too, because the proxy may have replaced the server's denial with an error page of its own.
    """
    return isinstance(error, Rejected) and error.received_status in (401, 403)


def is_unrouted(error: CommandError) -> bool:
    """Tell whether a proxy has not passed the request on: it hides this path, or has no route to the server."""
    return isinstance(error, Intercepted) and 300 <= error.received_status < 500


def is_outage(error: CommandError) -> bool:
    """Tell whether the server is unreachable, sealed or a secondary."""
    if isinstance(error, Intercepted):
        return True
    if isinstance(error, Rejected):
        return error.status == 503 and (SEALED in error.cause or SECONDARY in error.cause)
    return isinstance(error, NoResponse) and not error.is_sent
