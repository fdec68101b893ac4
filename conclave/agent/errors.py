"""The agent's errors. Each message is one line without secrets."""

from conclave.client.errors import CommandError, Rejected
from conclave.formats.redaction import redacted


class AgentError(CommandError):
    """A step failed in the agent itself. Requests raise the client's errors, so catch `CommandError` around them."""

    def __init__(self, text: str) -> None:
        super().__init__(redacted(text))


def is_final(error: CommandError) -> bool:
    """Tell whether the server rejected the request itself, as opposed to being unavailable or busy."""
    return isinstance(error, Rejected) and error.status < 500 and error.status not in (408, 412, 429)
