"""Clients that borrow accounts through all nodes: they try them, renew some, and give most of them back."""

import asyncio
import random
import time
from typing import Any, Final

from tests.e2e.processes.ledger import Ledger, Loan
from tests.e2e.processes.lenders.base import LASTING, TTLS, Away, Lender, Rejected
from tests.e2e.processes.load import RESPONSE_SECONDS_MAX, Connection, NotSent, Place, Unanswered

PAUSE_SECONDS_MAX: Final = 0.3
KEPT_SHARE: Final = 0.05
"""How many of the lasting credentials nobody gives back before the run ends."""
RENEWED_SHARE: Final = 0.4
AWAITED_SHARE: Final = 0.5
"""How many revocations wait until the account is gone."""
FAILED: Final = "failed to revoke entry"
"""What those hear if that does not work at once; it is tried again."""


class Borrower:
    """One client: one loan after the other.

    Args:
        places: the nodes; it asks any of them.
        token: that may do everything.
        lender: has the accounts.
        ledger: hears of every loan.
        chooser: for what the client chooses.
    """

    def __init__(self, places: list[Place], token: str, lender: Lender, ledger: Ledger, chooser: random.Random) -> None:
        self._places, self._token, self._lender = places, token, lender
        self._ledger, self._chooser = ledger, chooser
        self._connection = Connection()

    async def run(self, ends: asyncio.Event) -> None:
        """Borrow until the round ends."""
        while not ends.is_set():
            await asyncio.sleep(self._chooser.uniform(0, PAUSE_SECONDS_MAX))
            role = self._chooser.choice(list(TTLS))
            lent = await self._borrow(role)
            if lent is None:
                continue
            loan, data = lent
            await self._try(loan, data)
            if self._chooser.random() < RENEWED_SHARE:
                await self._renew(loan, TTLS[role])
            if role == LASTING and self._chooser.random() > KEPT_SHARE:
                await self._give_back(loan)
        await self._connection.close()

    async def _borrow(self, role: str) -> tuple[Loan, Any] | None:
        """Ask for credentials; return their loan, and the data of the response."""
        asked_at = time.time()
        status, response = await self._ask("borrow", "GET", f"{self._lender.mount(role)}/creds/{role}")
        if status != 200:
            return None
        seconds = response["lease_duration"]
        # The lease begins between request and answer.
        loan = Loan(
            response["lease_id"], self._lender.username(response["data"]), asked_at + seconds, time.time() + seconds
        )
        self._ledger.lent(loan)
        return loan, response["data"]

    async def _try(self, loan: Loan, data: Any) -> None:
        """Log in at the external system; if it is away, again until the lease is over or the response known."""
        while time.time() < loan.lives_until:
            try:
                await self._lender.log_in(data)
            except Rejected as error:
                if time.time() < loan.lives_until:
                    self._ledger.complaints.append(f"the credentials of {loan.username} do not work: {error}")
                return
            except Away:
                await asyncio.sleep(self._chooser.uniform(0, PAUSE_SECONDS_MAX))
            else:
                self._ledger.responses["log in: works"] += 1
                return
        self._ledger.responses["log in: the system was away"] += 1

    async def _renew(self, loan: Loan, seconds: int) -> None:
        asked_at = time.time()
        before, loan.ends_at = loan.ends_at, max(loan.ends_at, asked_at + RESPONSE_SECONDS_MAX + seconds)
        status, response = await self._ask("renew", "PUT", "sys/leases/renew", {"lease_id": loan.lease_id})
        if status == 200:
            loan.lives_until = asked_at + response["lease_duration"]
            loan.ends_at = time.time() + response["lease_duration"]
        elif status == 400:
            loan.ends_at = before
            if time.time() < loan.lives_until:
                self._ledger.complaints.append(f"the lease of {loan.username} cannot be renewed: {response}")

    async def _give_back(self, loan: Loan) -> None:
        """Revoke a lease; whoever waits for the account to be gone hears that the system is away."""
        lived_until, loan.lives_until = loan.lives_until, 0.0
        fields = {"lease_id": loan.lease_id, "sync": self._chooser.random() < AWAITED_SHARE}
        status, response = await self._ask("revoke", "PUT", "sys/leases/revoke", fields)
        if status in (202, 204) or (status == 400 and FAILED in str(response)):
            loan.ends_at = min(loan.ends_at, time.time())
        elif status == 400 and time.time() < lived_until:
            self._ledger.complaints.append(f"the lease of {loan.username} cannot be revoked: {response}")

    async def _ask(self, kind: str, method: str, path: str, fields: Any = None) -> tuple[int, Any]:
        """Ask any node; status 0 means that nobody answered."""
        await self._connection.go_to(self._chooser.choice(self._places))
        try:
            status, response = await self._connection.request(method, path, fields, self._token)
        except NotSent:
            self._ledger.responses[f"{kind}: not sent"] += 1
            return 0, None
        except Unanswered:
            self._ledger.responses[f"{kind}: unanswered"] += 1
            return 0, None
        self._ledger.responses[f"{kind}: {status}"] += 1
        if status == 307:  # from a standby without a connection to the leader
            return 0, None
        if status not in (200, 202, 204, 400, 503) or (kind == "borrow" and status == 400):
            self._ledger.complaints.append(f"a request to {kind} was answered {status}: {response}")
        return status, response
