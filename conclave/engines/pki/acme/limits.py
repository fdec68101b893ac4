"""Limits on the records that ACME clients can create in a mount.

ACME clients need no token, so every record counts towards a limit. An order counts by the names that it requests for its
certificate, which decide its size. These names are *open* until the certificate is issued.

Accounts form three groups, each with limits of its own, so that strangers cannot lock out the others:

* `UNBOUND` has the *strangers*, whose accounts anybody can register. When this group is full, `strangers.py` makes room.
* `PROVEN` has the former strangers that have passed a challenge while `PROVEN` had room for them.
* `BOUND` has the accounts with an external account binding, which only a client with a token can create.
"""

from typing import Final

from msgspec import Struct

from conclave.engines.pki.acme.problems import Problem
from conclave.engines.pki.acme.records import BOUND, PROVEN, UNBOUND, Account, Order
from conclave.sdk import Storage


class Usage(Struct, frozen=True, array_like=True):
    """Numbers of accounts, of names in orders without a certificate, and of names in all orders."""

    accounts: int = 0
    open_names: int = 0
    names: int = 0

    @classmethod
    def of(cls, order: Order) -> Usage:
        """Return what an order uses."""
        names = len(order.authorizations)  # An order has one authorization for each name.
        has_certificate = bool(order.serial)
        return cls(open_names=0 if has_certificate else names, names=names)

    def __add__(self, other: Usage) -> Usage:
        return Usage(self.accounts + other.accounts, self.open_names + other.open_names, self.names + other.names)

    def __neg__(self) -> Usage:
        return Usage(-self.accounts, -self.open_names, -self.names)


ONE_ACCOUNT: Final = Usage(accounts=1)
USAGE_MAX: Final = {
    UNBOUND: Usage(accounts=50_000, open_names=50_000, names=250_000),
    PROVEN: Usage(accounts=500_000, open_names=500_000, names=2_500_000),
    BOUND: Usage(accounts=500_000, open_names=500_000, names=2_500_000),
}
ACCOUNT_OPEN_NAMES_MAX: Final = 5000
"""One client that fails in a loop must not exhaust the limit of the mount."""
RETRY_SECONDS: Final = 3600
"""The advice to a rejected client (RFC 8555, section 6.6). Only expiry or an operator frees capacity, and both take time."""
_TIDY: Final = "an operator must run tidy with tidy_acme=true"
_WAIT: Final = "unfinished orders expire after a day"


def count(storage: Storage, group: str, change: Usage) -> None:
    """Record a change of a group's usage.

    Raises:
        Problem: an increase exceeds a limit; nothing is changed.
    """
    if detail := excess(storage, group, change):
        raise _exceeded(detail)
    storage.put(f"acme/usage/{group}", _usage(storage, group) + change)


def excess(storage: Storage, group: str, change: Usage) -> str:
    """Describe the limit of a group that an increase would exceed; empty if there is none."""
    after = _usage(storage, group) + change
    limit = USAGE_MAX[group]
    if change.accounts > 0 and after.accounts > limit.accounts:
        return f"the mount allows {limit.accounts} accounts; {_TIDY}"
    if change.open_names > 0 and after.open_names > limit.open_names:
        return f"the mount allows {limit.open_names} names in unfinished orders; {_WAIT}"
    if change.names > 0 and after.names > limit.names:
        return f"the mount allows {limit.names} names in orders; {_TIDY}"
    return ""


def check_account(account: Account, names: int) -> None:
    """Raise a `Problem` unless an account can order so many more names."""
    if account.open_names + names > ACCOUNT_OPEN_NAMES_MAX:
        raise _exceeded(f"an account can have {ACCOUNT_OPEN_NAMES_MAX} names in unfinished orders; {_WAIT}")


def _usage(storage: Storage, group: str) -> Usage:
    return storage.get(f"acme/usage/{group}", Usage) or Usage()


def _exceeded(detail: str) -> Problem:
    return Problem("rateLimited", detail, retry_seconds=RETRY_SECONDS)
