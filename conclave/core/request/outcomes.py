"""The encoding of outcomes: for the leader's responses to standbys, and for log entries.

An outcome is a `Response` or a `RequestError`. Its data is encoded as JSON text, so numbers keep their form.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec
from msgspec import Struct

from conclave.sdk import errors
from conclave.sdk.engine import Auth, Lease, Response, WrapInfo

Outcome = Response | errors.RequestError
Done = Callable[[Outcome], None]
"""Gets the outcome of a request, exactly once."""

_KINDS: Final[dict[str, type[errors.RequestError]]] = {
    kind.__name__: kind
    for kind in vars(errors).values()
    if isinstance(kind, type) and issubclass(kind, errors.RequestError)
}

LOST_IN_THE_MIDST: Final = "leadership was lost during this request; check its effects before you repeat it"
"""The error for a request of several steps that has lost its leader, and may have committed some of them."""
VERSION: Final = 1


class _Wire(Struct, array_like=True, omit_defaults=True):
    """One outcome; new fields go last, with defaults."""

    version: int
    error: str = ""  # the name of the error's class, a key of `_KINDS`; empty for a `Response`
    messages: list[str] = []
    data: bytes = b""
    auth: Auth | None = None
    lease: Lease | None = None
    warnings: list[str] = []
    # A response has four flags: `is_bare`, `is_doubled`, "the status is 404" and "the status is 202". `encode` uses `status`
    # instead of the last two, but release 0.6.0 still sends and reads them.
    flags: list[bool] = []
    condition: str = ""  # unused
    status: int = 0
    wrap_info: WrapInfo | None = None
    raw: bytes | None = None
    content_type: str = ""
    location: str = ""  # set only for `Redirected`
    headers: dict[str, str] = {}
    retry_after_seconds: int = 1
    mount_type: str = ""
    has_only_advice: bool = False


def encode(outcome: Outcome) -> bytes:
    if isinstance(outcome, errors.RequestError):
        location = outcome.location if isinstance(outcome, errors.Redirected) else ""
        return msgspec.msgpack.encode(
            _Wire(
                VERSION,
                error=errors.kind_of(outcome).__name__,
                messages=list(outcome.messages),
                data=msgspec.json.encode(dict(outcome.data)) if outcome.data else b"",
                location=location,
                headers=dict(outcome.headers),
                retry_after_seconds=outcome.retry_after_seconds if isinstance(outcome, errors.Unavailable) else 1,
            )
        )
    as_text = msgspec.json.encode if outcome.is_bare else json_text  # a bare response keeps the order of its keys
    return msgspec.msgpack.encode(
        _Wire(
            VERSION,
            data=b"" if outcome.data is None else as_text(outcome.data),
            auth=outcome.auth,
            lease=outcome.lease,
            warnings=outcome.warnings,
            flags=[outcome.is_bare, outcome.is_doubled, False, False],
            status=outcome.status,
            wrap_info=outcome.wrap_info,
            raw=outcome.raw,
            content_type=outcome.content_type,
            headers=dict(outcome.headers),
            mount_type=outcome.mount_type,
            has_only_advice=outcome.has_only_advice,
        )
    )


def decode(encoded: bytes) -> Outcome:
    """Decode the result of `encode`.

    Raises:
        ValueError: the bytes are invalid, or from an unknown version.
    """
    wire = msgspec.msgpack.decode(encoded, type=_Wire)
    if wire.version != VERSION:
        raise ValueError(f"unknown version {wire.version} of an outcome; this node supports version {VERSION}")
    if wire.location:
        return errors.Redirected(wire.location)
    if wire.error:
        error = _KINDS.get(wire.error, errors.InternalError)(*wire.messages)
        error.headers = wire.headers
        if wire.data:
            error.data = msgspec.json.decode(wire.data)
        if isinstance(error, errors.Unavailable):
            error.retry_after_seconds = wire.retry_after_seconds
        return error
    is_bare, is_doubled, is_404, is_202 = wire.flags
    status = wire.status
    if not status and is_404:
        status = 404
    elif not status and is_202:
        status = 202
    return Response(
        data=msgspec.Raw(wire.data) if wire.data else None,
        auth=wire.auth,
        lease=wire.lease,
        warnings=wire.warnings,
        is_bare=is_bare,
        is_doubled=is_doubled,
        status=status,
        wrap_info=wire.wrap_info,
        raw=wire.raw,
        content_type=wire.content_type,
        headers=wire.headers,
        mount_type=wire.mount_type,
        has_only_advice=wire.has_only_advice,
    )


def json_text(data: Any) -> bytes:
    """Return the JSON text of a response's data, with sorted keys as in Vault; Raw stays unchanged."""
    return bytes(data) if isinstance(data, msgspec.Raw) else msgspec.json.encode(data, order="sorted")


def with_headers(done: Done, headers: Mapping[str, str]) -> Done:
    """Return a `Done` that adds these headers to the outcome, and then passes it to `done`."""
    if not headers:
        return done

    def respond(outcome: Outcome) -> None:
        outcome.headers = {**outcome.headers, **headers}
        done(outcome)

    return respond


def copy_of(error: errors.RequestError) -> errors.RequestError:
    """Return an equal error, for another client."""
    copy = decode(encode(error))
    assert isinstance(copy, errors.RequestError), "the encoding keeps the kind"
    return copy
