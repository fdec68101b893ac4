"""The agent's errors. Each message is one line without secrets."""

from conclave.formats.redaction import redacted


class AgentError(Exception):
    """A step failed; the message says why."""

    def __init__(self, text: str) -> None:
        super().__init__(redacted(text))


class Rejected(AgentError):
    """The server returned an error status."""

    def __init__(self, text: str, status: int) -> None:
        super().__init__(text)
        self.status = status


def is_final(error: AgentError) -> bool:
    """Tell whether the server rejected the request itself, as opposed to being unavailable or busy."""
    return isinstance(error, Rejected) and error.status < 500 and error.status not in (408, 412, 429)
