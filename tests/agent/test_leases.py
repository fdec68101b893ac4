"""What becomes of a lease whose renewal fails."""

import time

import pytest

from conclave.agent.errors import SEALED, SECONDARY
from conclave.agent.leases import Lease, renewed
from tests.agent.stand import upstream


@pytest.mark.parametrize(
    ("status", "error", "left_seconds", "is_retried"),
    [
        (400, SECONDARY, 300, True),
        (503, SEALED, 300, True),
        (400, SECONDARY, 0, False),
        (500, "the database is down", 1200, True),
        (500, "the database is down", 300, False),
        (400, "lease not found", 1200, False),
    ],
)
def test_only_an_outage_delays_the_replacement_until_the_expiry(stub, status, error, left_seconds, is_retried):
    stub.respond = lambda _: (status, {"errors": [error]})
    lease = Lease("token", "id", None, 3600, time.time() + left_seconds, is_renewable=True)

    after = renewed(lease, upstream(stub.address))

    assert bool(after and after.is_renewable) == is_retried
