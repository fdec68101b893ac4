"""What clients know of the credentials that they have received, and what must be true of leases and accounts.

Times are seconds of the wall clock. A client does not always know what has become of a request, so a loan has two ends: until
the earlier one it lives for certain, and from the later one on it is over for certain.
"""

from collections import Counter
from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from typing import Final

from msgspec import Struct

OUTLIVED_SECONDS_MAX: Final = 10.0
"""How much longer than its lease an account may be there while the system is up."""
GRACE_SECONDS: Final = 5.0
"""How much longer than its lease the system accepts an account's password."""
SHOWN_MAX: Final = 20


class Loan(Struct):
    """Credentials that a client has received.

    Attributes:
        lives_until: its lease lives until then, whatever has become of the client's requests.
        ends_at: its lease is over by then.
    """

    lease_id: str
    username: str
    lives_until: float
    ends_at: float


class Ledger:
    """All loans of a run, and what went wrong with them.

    Attributes:
        answers: how often each kind of request had each outcome.
        outlived_seconds: the longest time that an account was there without a lease, while the system was up.
    """

    def __init__(self) -> None:
        self.loans: dict[str, Loan] = {}
        self.usernames: dict[str, Loan] = {}
        self.responses: Counter[str] = Counter()
        self.complaints: list[str] = []
        self.outlived_seconds = 0.0
        self._too_old: set[str] = set()

    def lent(self, loan: Loan) -> None:
        """Record new credentials."""
        self.loans[loan.lease_id] = self.usernames[loan.username] = loan

    def forget(self, leases: AbstractSet[str]) -> None:
        """Drop the loans whose leases are none of these: at a moment when all is well, they are over."""
        self.loans = {lease_id: loan for lease_id, loan in self.loans.items() if lease_id in leases}
        self.usernames = {loan.username: loan for loan in self.loans.values()}

    def look(self, accounts: Mapping[str, float], now: float, up_since: float) -> None:
        """Check that no account has outlived its lease.

        Args:
            accounts: those that there are, and until when the system accepts the password of each.
            now: the time.
            up_since: the system has answered since then.
        """
        for name, accepted_until in accounts.items():
            loan = self.usernames.get(name)
            over_at = min(accepted_until - GRACE_SECONDS, loan.ends_at if loan else accepted_until)
            seconds = now - max(over_at, up_since)
            self.outlived_seconds = max(self.outlived_seconds, seconds)
            if seconds > OUTLIVED_SECONDS_MAX and name not in self._too_old:
                self._too_old.add(name)
                self.complaints.append(f"{name} is there {seconds:.1f} s after the end of its lease")

    def differences(self, leases: AbstractSet[str], accounts: AbstractSet[str], now: float) -> list[str]:
        """Return how leases and accounts differ; nothing if there is an account for each lease, and no other.

        Leases whose responses nobody has received cannot be told apart: there must be as many as there are such accounts.
        """
        found = []
        for loan in self.loans.values():
            has_lease, has_account = loan.lease_id in leases, loan.username in accounts
            if has_lease != has_account:
                found.append(f"{loan.username} has {'a lease' if has_lease else 'an account'} only")
            elif not has_lease and loan.lives_until > now:
                found.append(f"{loan.username} is gone {loan.lives_until - now:.0f} s before the end of its lease")
        strange_leases = sorted(leases - self.loans.keys())
        strange_accounts = sorted(accounts - self.usernames.keys())
        if len(strange_leases) != len(strange_accounts):
            shown = ", ".join([*strange_leases, *strange_accounts][:SHOWN_MAX])
            found.append(f"{len(strange_leases)} other leases, but {len(strange_accounts)} other accounts: {shown}")
        return found[:SHOWN_MAX]
