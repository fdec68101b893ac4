"""Clients that have proved no name displace each other, and nobody else."""

import itertools
import socket
import threading
from typing import Any

import pytest

from conclave.engines.pki.acme import limits
from conclave.engines.pki.acme.challenges import validation
from conclave.engines.pki.acme.limits import Usage
from conclave.sdk.connectors import resources
from tests.e2e.acme.client import Acme, csr
from tests.e2e.acme.conftest import DAY, NAME, Authority
from tests.e2e.acme.test_cleanup import stored, tidy


def exists(acme: Acme, url: str) -> bool:
    return acme.post(url).status == 200


def usage(ca: Authority) -> dict[str, Usage]:
    """Return the groups that use anything."""
    view = ca.vault.fake.view()
    storage = view.mount_storage(next(each for each in view.router.mounts if each.path == "pki/").uuid)
    found = {group: storage.get(f"acme/usage/{group}", Usage) for group in limits.USAGE_MAX}
    return {group: each for group, each in found.items() if each and each != Usage()}


@pytest.fixture(autouse=True)
def small_share(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(limits.USAGE_MAX, "unbound", Usage(3, 3, 9))


def flood(ca: Authority) -> None:
    for _ in range(5):
        assert ca.account().order("a.acme.test", "b.acme.test", "c.acme.test").status == 201


def test_a_flood_stops_no_renewal_and_no_new_client(ca: Authority, acme: Acme) -> None:
    acme.obtain(NAME)
    renewal = acme.order(NAME).headers["Location"]

    flood(ca)

    assert exists(acme, renewal)
    assert usage(ca) == {"unbound": Usage(3, 3, 3), "proven": Usage(1, 1, 2)}
    assert acme.obtain(NAME)
    assert ca.account().obtain(NAME)


def test_an_order_is_safe_from_its_first_proof(ca: Authority, acme: Acme) -> None:
    order = acme.proven(NAME)

    flood(ca)

    assert acme.finalize(order, csr(NAME)).json["status"] == "valid"


def test_the_oldest_unproven_orders_make_room(ca: Authority, acme: Acme) -> None:
    other = ca.account()
    first, proven = acme.order(NAME).headers["Location"], other.proven(NAME)
    second, third = (acme.order(NAME).headers["Location"] for _ in range(2))

    fourth = acme.order("a.acme.test", "b.acme.test").headers["Location"]

    assert [exists(acme, each) for each in (first, second, third, fourth)] == [False, False, True, True]
    assert acme.post("orders").json["orders"] == [third, fourth]
    assert exists(other, proven)


def test_the_oldest_unproven_account_makes_room(ca: Authority) -> None:
    accounts = [ca.account() for _ in range(4)]

    assert accounts[0].order(NAME).problem == "400 accountDoesNotExist"
    assert [exists(each, each.kid) for each in accounts[1:]] == [True] * 3
    assert accounts[0].register().status == 201


def test_a_displaced_account_leaves_nothing(ca: Authority, acme: Acme) -> None:
    url, _ = acme.challenge(acme.order(NAME).json["authorizations"][0], "http-01")
    acme.attempt(url)
    for _ in range(3):
        ca.account()

    ca.pass_time(DAY + 1)
    for _ in range(2):
        tidy(ca, after_days=31)

    assert (stored(ca), usage(ca)) == (["config", "usage/"], {})


def test_without_room_among_the_proven_a_client_still_gets_its_certificate(
    ca: Authority, acme: Acme, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(limits.USAGE_MAX, "proven", Usage())
    acme.obtain(NAME)

    flood(ca)

    assert acme.obtain(NAME)


def start_challenge(acme: Acme, name: str) -> Any:
    return acme.post(acme.challenge(acme.order(name).json["authorizations"][0], "http-01")[0], {})


def test_strangers_cannot_fill_the_queue_of_a_renewal(
    ca: Authority, acme: Acme, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(validation, "QUEUES", 1)
    monkeypatch.setattr(validation, "WAITING_MAX", 1)
    acme.obtain(NAME)
    stranger = ca.account()

    assert [start_challenge(stranger, NAME).status for _ in range(2)] == [200, 429]
    assert acme.obtain(NAME)


def test_slow_lookups_of_strangers_leave_threads_for_a_renewal(
    ca: Authority, acme: Acme, monkeypatch: pytest.MonkeyPatch
) -> None:
    def look_up(host: str, *more: Any, **named: Any) -> Any:
        if host == "slow.acme.test":
            ended.wait()
            raise socket.gaierror(socket.EAI_AGAIN, "timed out")
        return real("127.0.0.1", *more, **named)

    real, ended, queues = socket.getaddrinfo, threading.Event(), itertools.count()
    monkeypatch.setattr(resources, "CALLS_MAX", 2)
    monkeypatch.setattr(validation, "STRANGER_LOOKUPS_MAX", 1)
    monkeypatch.setattr(validation, "crc32", lambda _: next(queues))
    acme.obtain(NAME)
    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    ca.write("config/acme", dns_resolver="")
    try:
        for _ in range(2):
            start_challenge(ca.account(), "slow.acme.test")

        assert acme.obtain(NAME)
    finally:
        ended.set()
