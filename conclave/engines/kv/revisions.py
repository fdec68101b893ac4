"""Check-and-set for the removal of a secret, which Vault's API lacks; `kv move` needs it.

A read with `?revision=true` also returns the revision of the secret's record, and a DELETE with `?revision=…` succeeds only
while the record has it. The parameter is not a declared field: these routes ignore all others, without Vault's warning.
In version 1, a write takes it, too.
"""

from collections.abc import Callable
from typing import Final

from conclave.sdk import Context, InvalidRequest

PARAMETER: Final = "revision"
FIELD: Final = "conclave_revision"


def is_wanted(ctx: Context) -> bool:
    return ctx.request.query.get(PARAMETER) == "true"


def expected_by(ctx: Context) -> str | None:
    return ctx.request.query.get(PARAMETER)


def check(expected: str | None, current: Callable[[], str]) -> None:
    """Reject the removal of a secret that has changed. One that is gone passes, so that the request can be repeated."""
    if expected is not None and current() not in ("", expected):
        raise InvalidRequest("check-and-set failed: the secret has changed since this revision")
