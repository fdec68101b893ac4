"""The agent's errors. Each message is one line without secrets."""

from typing import Final

from conclave.client.errors import CommandError, Intercepted, NoResponse, Rejected
from conclave.formats.redaction import redacted

SEALED: Final = "Vault is sealed"
SECONDARY: Final = "path disabled in replication DR secondary mode"


class AgentError(CommandError):
    """A step failed in the agent itself. Requests raise the client's errors, so catch `CommandError` around them."""

    def __init__(self, text: str) -> None:
        super().__init__(redacted(text))


def is_final(error: CommandError) -> bool:
    """Tell whether the server rejected the request itself, as opposed to being unavailable or busy."""
    return isinstance(error, Rejected) and error.status < 500 and error.status not in (408, 412, 429)


def is_denial(error: CommandError) -> bool:
    """Tell whether the token may lack a right, or be revoked. A proxy's error page can hide the server's denial."""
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
