"""Check-and-set for the removal of a secret, which Vault's API lacks; `kv move` needs it.

A move copies a secret, and then deletes the source. That must not delete a change that was made in between. So a read with
`?revision=true` also returns, in `FIELD`, the secret's *revision*: a text that changes with each write of its record. A
DELETE with `?revision=TEXT` succeeds only while the record still has that revision. In version 1 of the engine, a write
takes the parameter, too.

The parameter is read from the query, and is not a declared field. A route with declared fields warns of unknown parameters,
whereas these routes ignore them silently.
"""

from collections.abc import Callable
from typing import Final

from conclave.sdk import Context, InvalidRequest

PARAMETER: Final = "revision"
FIELD: Final = "conclave_revision"


def is_wanted(ctx: Context) -> bool:
    """Tell whether a read asks for the revision."""
    return ctx.request.query.get(PARAMETER) == "true"


def expected_by(ctx: Context) -> str | None:
    """Return the revision that a write or a deletion expects; None if it is unconditional."""
    return ctx.request.query.get(PARAMETER)


def check(expected: str | None, current: Callable[[], str]) -> None:
    """Reject the request if the secret no longer has the expected revision.

    `current` returns the present revision, or "" if the secret is gone. That passes, so that a deletion can be repeated.
    """
    if expected is not None and current() not in ("", expected):
        raise InvalidRequest("check-and-set failed: the secret has changed since this revision")
