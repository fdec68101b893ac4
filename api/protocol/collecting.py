"""Collects a body that arrives in several pieces, and checks its limits with each piece. Pure."""

from typing import Final

from conclave.api.protocol import envelope
from conclave.api.protocol.envelope import HttpResponse
from conclave.api.protocol.translate import FORM_BYTES_MAX, check_length, form_too_large, is_form
from conclave.sdk.body_check import ValueCount
from conclave.sdk.engine import Request
from conclave.sdk.errors import RequestError

SMALL_BODY_BYTES: Final = 64 * 1024
"""If a request is rejected by its head, a body up to this size is still read, so that the connection stays usable."""


class Collected:
    """The received part of a body.

    Args:
        parsed: the request that the body belongs to. It is a response instead if the request line and the headers have
            already decided the outcome; that response waits until a small body has been read.

    Attributes:
        count: counts the values of a JSON body, and checks their limits. None for a form, and before the first piece.
    """

    def __init__(self, parsed: Request | HttpResponse, bytes_max: int) -> None:
        self.parsed = parsed
        self.data = bytearray()
        self.count: ValueCount | None = None
        self._bytes_max = bytes_max

    def add(self, piece: bytes) -> HttpResponse | None:
        """Keep a piece. Return the response to send at once if the body now exceeds a limit; None to go on reading."""
        is_first = not self.data
        self.data += piece
        if isinstance(self.parsed, HttpResponse):
            return self.parsed if len(self.data) > SMALL_BODY_BYTES else None
        if is_first:
            self.count = None if is_form(self.parsed, piece) else ValueCount()
        try:
            check_length(self.parsed, len(self.data), self._bytes_max)
            if self.count is not None:
                self.count.take(piece)
            elif len(self.data) > FORM_BYTES_MAX:
                raise form_too_large()
        except RequestError as error:
            return envelope.rejection(error)
        return None
