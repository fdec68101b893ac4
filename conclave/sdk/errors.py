"""The reasons for rejecting a request, as exception types; only `api/protocol/envelope.py` knows their status codes.

The client sees the message: it names the fault and the remedy, and never contains a secret, key or token. Credentials in
quoted addresses and headers are removed here (`formats/redaction.py`).
"""

from collections.abc import Mapping
from typing import Final

from conclave.formats.redaction import redacted

NEEDS_REASON: Final = "give a reason with -approval-reason or the header X-Conclave-Approval-Reason"
"""The advice if a request needs an approval, and its approvers must be given a reason."""
OTHER_ROUTE: Final = "a rule for another route to the same object does not permit this request"
"""A cause for `permission_denied`: an object can be reached by several routes, and the rules for all of them apply."""
NEEDS_APPROVAL: Final = "this request needs an approval"
"""Clients match these words: in a denial, and in the warning that a request was stored until it is approved."""


class RequestError(Exception):
    """A request that cannot be served.

    Args:
        messages: the messages for the client, one per error; may be empty (Vault's empty 404).

    Attributes:
        headers: additional headers of the response, by name.
        data: fields that the response and its audit record have beside the messages.
    """

    headers: Mapping[str, str] = {}
    data: Mapping[str, object] = {}

    def __init__(self, *messages: str) -> None:
        self.messages: tuple[str, ...] = tuple(map(redacted, messages))
        super().__init__(*self.messages)


def kind_of(error: RequestError) -> type[RequestError]:
    """Return an error's class, or its nearest base class in this module if it is a subclass, such as an engine's."""
    return next(kind for kind in type(error).__mro__ if kind.__module__ == __name__)


def forget_frames(error: BaseException | None) -> None:
    """Release the stack frames of an exception.

    They refer to the request, which may be large. If one of them also refers to the exception, only the garbage collector
    would free the cycle, much later.
    """
    while error is not None:
        error.__traceback__ = None
        error = error.__context__


class InvalidRequest(RequestError):
    """The request is invalid: its body, a parameter, or the operation in the current state."""


class InvalidCredentials(InvalidRequest):
    """A failed login. It counts towards the lockout of the given name.

    Args:
        user_exists: whether the provider has a user with that name, if it tells. Clients never see this.
        guess: a digest of the wrong credentials, for a name that many clients share. The same credentials then count only
            once, so that one outdated client cannot lock the name for all others.
    """

    user_exists: bool | None = None
    guess: str = ""

    def __init__(self, *messages: str, user_exists: bool | None = None, guess: str = "") -> None:
        super().__init__(*messages)
        self.guess = guess
        self.user_exists = user_exists


class InvalidReference(InvalidRequest):
    """The request names a missing or unusable object, on a route where clients rely on Vault's status 500 for that."""


class PermissionDenied(RequestError):
    """There is no valid token, or its policies do not permit the request."""


class NotFound(RequestError):
    """There is no such record, mount or path."""


class Gone(RequestError):
    """What the request refers to is no longer kept: the events after a cursor."""


class UnsupportedOperation(RequestError):
    """The path exists, but does not support this operation."""


class UnsupportedContent(RequestError):
    """The operation does not accept this content type."""


class TooLarge(RequestError):
    """The body or the resulting value is too large."""


class Sealed(RequestError):
    """This node holds no keys; unseal it with `conclave operator unseal`."""


class Unavailable(RequestError):
    """The cluster cannot serve the request now: no leader, no quorum, or too much in flight. The client should retry.

    Args:
        messages: as for every request error.
        retry_after_seconds: the recommended pause.
    """

    def __init__(self, *messages: str, retry_after_seconds: int = 1) -> None:
        super().__init__(*messages)
        self.retry_after_seconds = retry_after_seconds


class Redirected(RequestError):
    """Only the leader can serve the request, and this node cannot or must not forward it.

    Args:
        location: the leader's API address and the path, for the Location header.
    """

    def __init__(self, location: str) -> None:
        super().__init__()
        self.location = location


class TooManyRequests(RequestError):
    """A quota or a limit of simultaneous work was exceeded; the client should retry later.

    Args:
        messages: as for every request error.
        headers: the recommended pause, by default one second, and the remaining quota.
    """

    def __init__(self, *messages: str, headers: Mapping[str, str] | None = None) -> None:
        super().__init__(*messages)
        self.headers = {"Retry-After": "1"} if headers is None else headers


class InternalError(RequestError):
    """An error with the status 500 in Vault's API (a failed join, an unreachable leader)."""


def permission_denied(cause: str = "") -> PermissionDenied:
    """Return the denial by a policy, in the words that clients match."""
    separator = ": " if cause else ""
    return PermissionDenied(f"1 error occurred:\n\t* permission denied{separator}{cause}\n\n")


def invalid_token() -> PermissionDenied:
    """Return the rejection of a token that is expired, revoked or unknown; `vault agent` logs in again at these words."""
    return PermissionDenied("2 errors occurred:\n\t* permission denied\n\t* invalid token\n\n")


def or_not_found[T](record: T | None) -> T:
    """Return a record, or raise `NotFound` if it is None."""
    if record is None:
        raise NotFound
    return record


def unsupported_path() -> NotFound:
    """Return the rejection of a path that the engine does not have."""
    return NotFound("1 error occurred:\n\t* unsupported path\n\n")


def unsupported_operation() -> UnsupportedOperation:
    """Return the rejection of an operation that the path does not support."""
    return UnsupportedOperation("1 error occurred:\n\t* unsupported operation\n\n")
