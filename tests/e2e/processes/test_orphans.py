"""No account without a lease and no lease without an account, while leaders and the database fail.

A short run of `python -m tests.e2e.processes --orphans 200`.
"""

import asyncio
from pathlib import Path

import pytest

from tests.e2e.processes.lenders.base import Outage
from tests.e2e.processes.orphans import Loss, lending, planned

ROUNDS = 10
SEED = 1


@pytest.mark.long
def test_accounts_and_leases_agree_whatever_dies(tmp_path: Path) -> None:
    told: list[str] = []
    with lending(tmp_path, SEED) as run:
        asyncio.run(run.play(ROUNDS, told.append))

    assert run.complaints == [], "\n".join([*told, run.report()])
    assert run.ledger.responses["log in: works"] > ROUNDS


def test_ten_rounds_have_every_kind_of_fault() -> None:
    plans = [planned(SEED, number) for number in range(ROUNDS)]

    assert {plan.loss for plan in plans} == set(Loss)
    assert {plan.outage for plan in plans} == set(Outage)


def test_a_seed_always_plans_the_same() -> None:
    assert planned(7, 3) == planned(7, 3)
    assert planned(7, 3) != planned(8, 3)
