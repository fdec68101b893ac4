"""Certificates in the order of expiry, with filters."""

import msgspec
import pytest

from conclave.engines.pki.issuance import drafts
from conclave.engines.pki.operations import listings
from tests.clients import rejection
from tests.engines.pki.world import HOUR, opened_records
from tests.support.fakes import data_of


def page(pki, **query):
    data = data_of(pki.vault.list("pki/certs", query={"order": "expiry", **query}))
    return msgspec.json.decode(msgspec.json.encode(data))


def names(listed):
    return [listed["key_info"][serial]["common_name"] for serial in listed["keys"]]


@pytest.fixture
def mixed(pki):
    pki.issue(common_name="late", ttl="9h", alt_names=[f"host-{number}.example.com" for number in range(8)])
    pki.revoked(common_name="revoked", ttl="5h")
    pki.issue(common_name="expired", ttl="1h")
    pki.issue(common_name="early", ttl="3h")
    pki.pass_time(2 * HOUR)
    return pki


@pytest.mark.parametrize(
    ("state", "expected"),
    [
        ("all", ["expired", "early", "revoked", "late", "root"]),
        ("unexpired", ["early", "revoked", "late", "root"]),
        ("valid", ["early", "late", "root"]),
        ("expired", ["expired"]),
        ("revoked", ["revoked"]),
    ],
)
def test_a_state_selects_certificates_and_the_soonest_is_first(mixed, state, expected):
    assert names(page(mixed, state=state)) == expected


def test_the_details_mark_authorities_and_revocations(mixed):
    details = page(mixed)["key_info"].values()

    assert [each["common_name"] for each in details if each["is_ca"]] == ["root"]
    assert [each["common_name"] for each in details if each["revocation_time"]] == ["revoked"]


@pytest.mark.parametrize(("part", "expected"), [(" EAR ", ["early"]), ("host-7.", ["late"]), ("root", ["root"])])
def test_a_name_matches_the_common_name_and_all_hosts_but_not_the_issuer(mixed, part, expected):
    assert names(page(mixed, name=part)) == expected


def test_certificates_with_random_serial_numbers_are_in_their_place(pki, monkeypatch):
    pki.issue(common_name="second", ttl="2h")
    monkeypatch.setattr(drafts, "new_serial", lambda random, *_: 1 << 158 | int.from_bytes(random(20)) >> 2)
    pki.issue(common_name="third", ttl="3h")
    pki.issue(common_name="first", ttl="1h")

    first = page(pki, limit="1")
    rest = page(pki, after=first["next_after"])

    assert (names(first), names(rest), rest["next_after"]) == (["first"], ["second", "third", "root"], "")


def test_a_search_stops_at_its_limit_and_can_be_continued(mixed, monkeypatch):
    monkeypatch.setattr(listings, "EXAMINED_MAX", 3)

    first = page(mixed, name="late")

    assert (names(first), names(page(mixed, name="late", after=first["next_after"]))) == ([], ["late"])


def test_a_page_opens_neither_expired_nor_later_certificates(pki, monkeypatch):
    for hours in [1] * 6 + [3] * 6:
        pki.pass_time(1)
        for _ in range(10):
            pki.issue(ttl=f"{hours}h")
    pki.pass_time(2 * HOUR)
    opened = opened_records(monkeypatch)

    assert len(page(pki, state="unexpired", limit="5")["keys"]) == 5
    assert len(opened) < 50


@pytest.mark.parametrize(
    ("query", "message"),
    [
        ({"name": "www"}, "need order=expiry"),
        ({"order": "expiry", "after": "40:6b"}, "next_after"),
        ({"order": "expiry", "after": "ffffffffff-1"}, "next_after"),
        ({"order": "expiry", "state": "lost"}, "state"),
    ],
)
def test_an_invalid_selection_is_rejected(pki, query, message):
    assert message in rejection(pki.vault.list("pki/certs", query=query))
