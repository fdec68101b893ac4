"""The agent's errors. Each message is one line without secrets."""

from conclave.formats.redaction import redacted


class AgentError(Exception):
    """A step failed; the message says why."""

    def __init__(self, text: str) -> None:
        super().__init__(redacted(text))


class Rejected(AgentError):
    """The server returned an error status; `cause` is its own message."""

    def __init__(self, text: str, status: int, cause: str = "") -> None:
        super().__init__(text)
        self.status = status
        self.cause = redacted(cause)


class Unsent(AgentError):
    """The request did not reach the server, so it had no effect."""


def is_final(error: AgentError) -> bool:
    """Tell whether the server rejected the request itself, as opposed to being unavailable or busy."""
    return isinstance(error, Rejected) and error.status < 500 and error.status not in (408, 412, 429)
