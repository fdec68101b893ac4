"""The ledger notices accounts without leases, leases without accounts, and what ends early or late."""

from tests.e2e.processes.ledger import Ledger, Loan


def ledger(*loans: Loan) -> Ledger:
    made = Ledger()
    for loan in loans:
        made.lent(loan)
    return made


def loan(number: int, *, lives_until: float = 100.0, ends_at: float = 100.0) -> Loan:
    return Loan(f"lease-{number}", f"user-{number}", lives_until, ends_at)


def test_an_account_for_each_lease_is_right() -> None:
    assert ledger(loan(1)).differences({"lease-1", "lost"}, {"user-1", "unknown"}, now=0) == []


def test_an_account_without_a_lease_is_noticed() -> None:
    assert ledger(loan(1)).differences(set(), {"user-1"}, now=0) == ["user-1 has an account only"]


def test_a_lease_without_an_account_is_noticed() -> None:
    assert ledger(loan(1)).differences({"lease-1"}, set(), now=0) == ["user-1 has a lease only"]


def test_an_account_that_no_client_has_heard_of_needs_a_lease() -> None:
    (difference,) = ledger().differences(set(), {"unknown"}, now=0)

    assert difference.startswith("0 other leases, but 1 other accounts")


def test_credentials_that_are_gone_early_are_noticed() -> None:
    assert ledger(loan(1)).differences(set(), set(), now=100) == []
    assert ledger(loan(1)).differences(set(), set(), now=90) == ["user-1 is gone 10 s before the end of its lease"]


def test_an_account_that_outlives_its_lease_is_noticed_while_the_database_is_up() -> None:
    kept = ledger(loan(1, ends_at=50))

    kept.look({"user-1": 105}, now=61, up_since=52)
    assert kept.complaints == []
    kept.look({"user-1": 105}, now=63, up_since=52)
    assert kept.complaints == ["user-1 is there 11.0 s after the end of its lease"]


def test_an_account_that_no_client_has_heard_of_ends_with_its_password() -> None:
    kept = ledger()

    kept.look({"unknown": 55}, now=61, up_since=0)

    assert kept.complaints == ["unknown is there 11.0 s after the end of its lease"]
