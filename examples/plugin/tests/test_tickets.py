import pytest

from conclave.sdk import NotFound, PermissionDenied

pytestmark = pytest.mark.conclave(plugins=["conclave-example"])


def test_a_ticket_is_valid_until_its_lease_expires(vault):
    vault.mount("tickets")
    number = vault.write("tickets/issue", {"holder": "ada", "ttl": "2m"}).data["number"]

    vault.advance(119)
    assert vault.read(f"tickets/valid/{number}").data == {"holder": "ada"}

    vault.advance(2)
    with pytest.raises(NotFound):
        vault.read(f"tickets/valid/{number}")


def test_a_door_may_check_tickets_but_not_issue_them(vault):
    vault.mount("tickets")
    number = vault.write("tickets/issue").data["number"]
    door = vault.with_policy('path "tickets/valid/*" { capabilities = ["read"] }')

    assert door.read(f"tickets/valid/{number}").data == {"holder": ""}
    with pytest.raises(PermissionDenied):
        door.write("tickets/issue")
