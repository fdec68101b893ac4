"""Errors of ACME, which clients expect as problem documents instead of Vault's format (RFC 8555, section 6.7)."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final

from conclave.sdk import InvalidRequest

DETAIL_CHARACTERS_MAX: Final = 400
"""Details can quote a client, and are stored with failed challenges."""
_STATUS: Final = {
    "externalAccountRequired": 401,
    "unauthorized": 401,
    "orderNotReady": 403,
    "rateLimited": 429,
    "serverInternal": 500,
}


class Problem(Exception):
    """A rejected request or a failed challenge.

    It becomes an ordinary response, which does not roll back changes. So handlers check everything before they write.

    Args:
        kind: the last part of its type, such as "badNonce".
        detail: the reason, for people.
        status: the HTTP status; 0: the usual one for the kind.
        location: the URL for the Location header.
        retry_seconds: for the Retry-After header; 0: none.
        more: additional members of the document.
    """

    def __init__(
        self,
        kind: str,
        detail: str,
        *,
        status: int = 0,
        location: str = "",
        retry_seconds: int = 0,
        more: Mapping[str, Any] | None = None,
    ) -> None:
        super().__init__(detail)
        self.kind = kind
        self.detail = detail[:DETAIL_CHARACTERS_MAX]
        self.status = status or _STATUS.get(kind, 400)
        self.location = location
        self.retry_seconds = retry_seconds
        self._more = more or {}

    def document(self) -> dict[str, Any]:
        kind = f"urn:ietf:params:acme:error:{self.kind}"
        return {"type": kind, "detail": self.detail, "status": self.status, **self._more}


def missing(what: str) -> Problem:
    """Return the problem for an unknown object. Its status makes cert-manager begin a new order."""
    return Problem("malformed", f"{what} does not exist", status=404)


@contextmanager
def reported_as(kind: str, prefix: str = "") -> Iterator[None]:
    """Convert the engine's ordinary rejections into problems."""
    try:
        yield
    except InvalidRequest as error:
        raise Problem(kind, prefix + "; ".join(error.messages)) from error
