"""Limits on the records that ACME clients can create in a mount.

Clients have no token, so every record counts towards a limit. Orders count by their names, which decide their size. Accounts
with an external binding are counted separately, so that anonymous clients cannot lock them out.
"""

from typing import Final

from msgspec import Struct

from conclave.engines.pki.acme.problems import Problem
from conclave.engines.pki.acme.records import Account
from conclave.sdk import Storage


class Usage(Struct, frozen=True, array_like=True):
    """Numbers of accounts, of names in orders without a certificate, and of names in all orders."""

    accounts: int = 0
    open_names: int = 0
    names: int = 0


USAGE_MAX: Final = {"unbound": Usage(50_000, 50_000, 250_000), "bound": Usage(500_000, 500_000, 2_500_000)}
ACCOUNT_OPEN_NAMES_MAX: Final = 5000
"""One client that fails in a loop must not exhaust the limit of the mount."""
RETRY_SECONDS: Final = 3600
"""The advice to a rejected client (RFC 8555, section 6.6). Only expiry or an operator frees capacity, and both take time."""


def count(storage: Storage, account: Account, *, accounts: int = 0, open_names: int = 0, names: int = 0) -> None:
    """Record a change of usage. The caller stores the account afterwards.

    Raises:
        Problem: an increase exceeds a limit; nothing is changed.
    """
    path, limit = f"acme/usage/{account.group}", USAGE_MAX[account.group]
    before = storage.get(path, Usage) or Usage()
    after = Usage(before.accounts + accounts, before.open_names + open_names, before.names + names)
    tidy, wait = "an operator must run tidy with tidy_acme=true", "unfinished orders expire after a day"
    if accounts > 0 and after.accounts > limit.accounts:
        raise _exceeded(f"the mount allows {limit.accounts} accounts; {tidy}")
    if open_names > 0 and account.open_names + open_names > ACCOUNT_OPEN_NAMES_MAX:
        raise _exceeded(f"an account can have {ACCOUNT_OPEN_NAMES_MAX} names in unfinished orders; {wait}")
    if open_names > 0 and after.open_names > limit.open_names:
        raise _exceeded(f"the mount allows {limit.open_names} names in unfinished orders; {wait}")
    if names > 0 and after.names > limit.names:
        raise _exceeded(f"the mount allows {limit.names} names in orders; {tidy}")
    storage.put(path, after)
    account.open_names += open_names


def _exceeded(detail: str) -> Problem:
    return Problem("rateLimited", detail, retry_seconds=RETRY_SECONDS)
