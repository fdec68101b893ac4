"""Signed requests, nonces, accounts and external account binding."""

from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from conclave.engines.pki.acme import jws
from conclave.engines.pki.acme.nonces import Nonces
from conclave.engines.pki.acme.problems import Problem
from tests.clients import rejection
from tests.e2e.acme.client import Acme, Reply, b64, new_key, signed
from tests.e2e.acme.conftest import NAME, Authority
from tests.support.fakes import data_of

KEYS: dict[str, Any] = {
    "RS256": lambda: rsa.generate_private_key(65537, 2048),
    "ES384": lambda: ec.generate_private_key(ec.SECP384R1()),
    "ES512": lambda: ec.generate_private_key(ec.SECP521R1()),
    "EdDSA": ed25519.Ed25519PrivateKey.generate,
}


@pytest.mark.parametrize("algorithm", KEYS)
def test_every_type_of_key_can_prove_a_name(ca: Authority, algorithm: str) -> None:
    acme = ca.account(key=KEYS[algorithm](), algorithm=algorithm)

    assert acme.post(acme.proven(NAME)).json["status"] == "ready"


def test_a_key_has_one_account(ca: Authority) -> None:
    acme = ca.stranger()
    assert acme.register(onlyReturnExisting=True).problem == "400 accountDoesNotExist"

    first, second = acme.register(contact=["mailto:a@acme.test"]), acme.register()

    assert (first.status, second.status) == (201, 200)
    assert (first.headers["Location"], first.json) == (second.headers["Location"], second.json)


def test_a_nonce_works_once_and_the_rejection_has_a_new_one(acme: Acme) -> None:
    nonce = acme.nonce()
    assert acme.post("orders", nonce=nonce).status == 200

    again = acme.post("orders", nonce=nonce)

    assert again.problem == "400 badNonce"
    assert acme.post("orders", nonce=again.headers["Replay-Nonce"]).status == 200


def test_a_used_nonce_stays_invalid_when_its_bit_is_used_again() -> None:
    nonces = Nonces(b"key", 8)
    nonces.redeem(old := nonces.issue())
    newer = [nonces.issue() for _ in range(8)]

    with pytest.raises(Problem, match="reused"):
        nonces.redeem(old)
    for each in newer:
        nonces.redeem(each)


@pytest.mark.parametrize(
    ("header", "problem"),
    [
        ({"nonce": ""}, "400 badNonce"),
        ({"nonce": "ü"}, "400 malformed"),
        ({"nonce": b64((1).to_bytes(8) + bytes(16))}, "400 badNonce"),
        ({"url": "https://vault.test/v1/pki/acme/orders"}, "401 unauthorized"),
        ({"url": 1}, "400 malformed"),
        ({"alg": "none"}, "400 badSignatureAlgorithm"),
        ({"alg": "HS256"}, "400 badSignatureAlgorithm"),
        ({"alg": "RS256"}, "400 malformed"),
        ({"alg": "EdDSA"}, "400 malformed"),
        ({"crit": ["b64"]}, "400 malformed"),
        ({"kid": "besides the key"}, "400 malformed"),
        ({"jwk": None}, "400 malformed"),
        ({"jwk": None, "kid": "account/"}, "400 accountDoesNotExist"),
        ({"jwk": {"kty": "oct", "k": "AA"}}, "400 badPublicKey"),
        ({"jwk": {"kty": "EC", "crv": "P-256", "x": b64(bytes(32)), "y": b64(bytes(32))}}, "400 badPublicKey"),
        ({"jwk": {"kty": "RSA", "e": "AQAB", "n": b64(b"\xff" * 128)}}, "400 badPublicKey"),
        ({"jwk": {"kty": "RSA", "e": "AQAB", "n": b64(b"\xff" * 2048)}}, "400 badPublicKey"),
    ],
)
def test_an_invalid_header_is_rejected(ca: Authority, header: dict[str, Any], problem: str) -> None:
    assert ca.stranger().post("new-account", {}, **header).problem == problem


def test_a_deeply_nested_header_is_not_decoded() -> None:
    with pytest.raises(Problem, match="nested too deeply"):
        jws._json(b'{"jwk": {"kty": %b}}' % (b"[" * 2000 + b"]" * 2000), dict, "protected")


@pytest.mark.parametrize("path", ["new-order", "key-change", "revoke-cert"])
def test_a_payload_of_another_form_is_rejected(acme: Acme, path: str) -> None:
    payloads = (None, [1], "\ud800", {"identifiers": [1], "protected": "!", "certificate": "AAAA"})

    assert {acme.post(path, payload).problem for payload in payloads} == {"400 malformed"}


def test_only_an_account_can_act_for_itself(ca: Authority, acme: Acme) -> None:
    other = ca.account()

    assert other.post(acme.kid, {"status": "deactivated"}).problem == "401 unauthorized"
    assert other.post("orders", kid=acme.kid).problem == "400 malformed"
    assert ca.stranger().order(NAME).problem == "400 malformed"


def test_an_account_belongs_to_its_directory(ca: Authority, acme: Acme) -> None:
    elsewhere = ca.account("roles/web/", key=acme.key)

    assert elsewhere.post("orders", kid=acme.kid).problem == "400 accountDoesNotExist"
    assert elsewhere.post("orders").status == acme.post("orders").status == 200


@pytest.mark.parametrize("contact", [["no URL"], ["mailto:a@acme.test"] * 11, ["mailto:" + "a" * 1024]])
def test_invalid_contacts_leave_the_old_ones(acme: Acme, contact: list[str]) -> None:
    acme.post(acme.kid, {"contact": ["mailto:old@acme.test"]})

    assert acme.post(acme.kid, {"contact": contact}).problem == "400 invalidContact"
    assert acme.post(acme.kid).json["contact"] == ["mailto:old@acme.test"]


def test_a_deactivated_account_can_do_nothing(acme: Acme) -> None:
    assert acme.post(acme.kid, {"status": "deactivated"}).json["status"] == "deactivated"

    assert acme.order(NAME).problem == acme.register().problem == "401 unauthorized"


def test_an_operator_inspects_revokes_and_restores_an_account(ca: Authority, acme: Acme) -> None:
    certificate = acme.obtain(NAME)
    path = "acme/mgmt/account/keyid/" + ca.vault.keys("pki/acme/mgmt/account/keyid/")[0]
    (order,) = ca.vault.data(f"pki/{path}")["orders"]
    assert int(order["cert_serial_number"].replace(":", ""), 16) == certificate.serial_number

    assert ca.write(path, status="revoked")["revoked_time"]
    assert acme.order(NAME).problem == "401 unauthorized"
    ca.write(path, status="valid")
    assert acme.post(acme.kid, {"status": "deactivated"}).status == 200
    assert "final" in rejection(ca.vault.write(f"pki/{path}", {"status": "valid"}))
    assert "valid or revoked" in rejection(ca.vault.write(f"pki/{path}", {"status": "ready"}))


def change_key(acme: Acme, new: Acme, signer: Any = None, **changes: Any) -> Reply:
    header, payload = {"jwk": new.jwk, "url": acme.base + "key-change"}, {"account": acme.kid, "oldKey": acme.jwk}
    return acme.post("key-change", signed(signer or new.key, "ES256", header, payload | changes))


def test_a_new_key_takes_over_the_account_and_its_orders(ca: Authority, acme: Acme) -> None:
    order, new = acme.order(NAME).headers["Location"], ca.stranger()

    assert change_key(acme, new).status == 200

    assert new.register(onlyReturnExisting=True).headers["Location"] == acme.kid
    assert new.post("orders").json == {"orders": [order]}
    assert acme.post("orders").problem == "400 malformed"
    assert acme.register(onlyReturnExisting=True).problem == "400 accountDoesNotExist"


def test_a_key_change_needs_the_consent_of_an_unused_key(ca: Authority, acme: Acme) -> None:
    new, other = ca.stranger(), ca.account()

    taken = change_key(acme, other)

    assert (taken.status, taken.headers["Location"]) == (409, other.kid)
    assert change_key(acme, new, new_key()).problem == "400 malformed"
    assert change_key(acme, new, account=other.kid).problem == "400 malformed"
    assert change_key(acme, new, oldKey=other.jwk).problem == "400 malformed"


@pytest.mark.parametrize(("policy", "status"), [("new-account-required", 200), ("always-required", 401)])
def test_the_binding_policy_decides_about_existing_accounts(
    ca: Authority, acme: Acme, policy: str, status: int
) -> None:
    ca.write("config/acme", eab_policy=policy)

    assert acme.post("orders").status == status
    assert ca.stranger().register().problem == "401 externalAccountRequired"


def test_the_environment_can_require_bindings(ca: Authority, acme: Acme, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("VAULT_DISABLE_PUBLIC_ACME", "true")

    assert acme.post("orders").problem == "401 externalAccountRequired"
    assert "must be always-required" in rejection(ca.vault.write("pki/config/acme", {"enabled": True}))


def test_a_binding_registers_one_account(ca: Authority) -> None:
    eab, first, second = ca.write("acme/new-eab"), ca.stranger(), ca.stranger()
    details = {"acme_directory": "acme/directory", "created_on": eab["created_on"], "key_type": "hs"}
    assert data_of(ca.vault.list("pki/eab"))["key_info"] == {eab["id"]: details}

    assert first.register(externalAccountBinding=first.binding(eab)).status == 201

    assert second.register(externalAccountBinding=second.binding(eab)).problem == "401 unauthorized"
    assert rejection(ca.vault.list("pki/eab")) == "NotFound"


def test_a_binding_must_match_and_is_kept_if_it_does_not(ca: Authority) -> None:
    acme, eab, deleted = ca.stranger(), ca.write("acme/new-eab"), ca.write("acme/new-eab")
    ca.vault.delete(f"pki/eab/{deleted['id']}")
    wrong = [deleted, eab | {"key": deleted["key"]}, ca.write("roles/web/acme/new-eab")]

    assert {acme.register(externalAccountBinding=acme.binding(each)).problem for each in wrong} == {"401 unauthorized"}
    assert acme.register(externalAccountBinding=ca.stranger().binding(eab)).problem == "400 malformed"
    assert acme.register(externalAccountBinding=acme.binding(eab)).status == 201
