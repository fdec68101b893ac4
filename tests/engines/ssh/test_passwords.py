"""One-time passwords, and the roles that limit them."""

from typing import Any

import pytest

from tests.clients import Client, rejection
from tests.support.fakes import data_of

ROLE = {
    "key_type": "otp",
    "default_user": "ada",
    "cidr_list": "10.0.0.0/8, fd00::/8",
    "exclude_cidr_list": "10.1.0.0/16",
}
CA = {"key_type": "ca", "allow_user_certificates": True}
Fields = dict[str, Any]


def password(vault: Client, role: Fields, **fields: str) -> Any:
    vault.write("ssh/roles/r", ROLE | role)
    return vault.write("ssh/creds/r", {"ip": "10.0.0.7"} | fields)


def test_a_password_works_once_and_without_a_token(vault: Client) -> None:
    fields = {"otp": password(vault, {"allowed_users": "bob"}, ip="FD00:0::7", username="bob").data["key"]}

    assert data_of(vault.write("ssh/verify", fields, token="")) == {
        "ip": "fd00::7",
        "role_name": "r",
        "username": "bob",
    }
    assert "OTP not found" in rejection(vault.write("ssh/verify", fields, token=""))


def test_a_password_expires_with_its_lease(vault: Client) -> None:
    vault.write("sys/mounts/ssh/tune", {"default_lease_ttl": 60})
    response = password(vault, {})

    vault.fake.clock.advance(60)

    assert "OTP not found" in rejection(vault.write("ssh/verify", {"otp": response.data["key"]}))


def test_a_password_is_revoked_with_its_lease(vault: Client) -> None:
    response = password(vault, {})

    vault.write("sys/leases/revoke", {"lease_id": response.lease.lease_id})

    assert "OTP not found" in rejection(vault.write("ssh/verify", {"otp": response.data["key"]}))


@pytest.mark.parametrize(
    ("role", "fields", "message"),
    [
        ({}, {"ip": "192.0.2.1"}, "does not belong"),
        ({}, {"ip": "10.1.0.1"}, "does not belong"),
        ({}, {"ip": "::ffff:10.1.0.1"}, "does not belong"),
        ({"cidr_list": " , "}, {}, "does not belong"),
        ({}, {"ip": "web"}, "Invalid IP"),
        ({}, {"username": "root"}, "has to be a default username"),
        ({"allowed_users": "bob"}, {"username": "root"}, "not present"),
        (CA, {}, "has no passwords"),
    ],
)
def test_a_password_beyond_its_role_is_rejected(vault: Client, role: Fields, fields: Fields, message: str) -> None:
    assert message in rejection(password(vault, role, **fields))


def test_a_role_is_for_any_address_until_it_is_deleted(vault: Client) -> None:
    vault.write("ssh/roles/r", ROLE)
    vault.write("ssh/config/zeroaddress", {"roles": "r"})
    assert password(vault, {}, ip="192.0.2.1").data["port"] == 22

    vault.delete("ssh/roles/r")

    assert "does not belong" in rejection(password(vault, {}, ip="192.0.2.1"))


def test_many_roles_are_listed_and_searched(vault: Client) -> None:
    for number in range(300):
        vault.write(f"ssh/roles/r{number}", ROLE | {"cidr_list": f"fd00:{number}::/32"})

    assert data_of(vault.write("ssh/lookup", {"ip": "fd00:299::1"})) == {"roles": ["r299"]}
    assert data_of(vault.list("ssh/roles"))["key_info"] == {f"r{number}": {"key_type": "otp"} for number in range(300)}


def test_a_field_of_the_other_type_gives_a_warning(vault: Client) -> None:
    response: Any = vault.write("ssh/roles/r", ROLE | {"ttl": "1m"})

    assert response.warnings == ["'ttl' has no effect: the role has key_type=otp"]
    assert vault.data("ssh/roles/r") == ROLE | {"allowed_users": "", "port": 22}


@pytest.mark.parametrize(
    ("role", "message"),
    [
        ({}, "missing key type"),
        ({"key_type": "dynamic"}, "invalid key type"),
        ({"key_type": "otp"}, "missing default user"),
        (ROLE | {"exclude_cidr_list": "10.0.0.0/33"}, "exclude_cidr_list entry: invalid CIDR"),
        ({"key_type": "ca"}, "allow_user_certificates"),
        (CA | {"ttl": 2, "max_ttl": 1}, "must be less"),
        (CA | {"algorithm_signer": "md5"}, "unknown algorithm"),
        (CA | {"allowed_user_key_lengths": {"rsa": "long"}}, "numbers of bits"),
    ],
)
def test_an_invalid_role_is_rejected(vault: Client, role: Fields, message: str) -> None:
    assert message in rejection(vault.write("ssh/roles/r", role))
