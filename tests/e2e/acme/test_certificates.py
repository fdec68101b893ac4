"""Orders, the content of their certificates, and revocation."""

import asyncio
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.x509.oid import ExtendedKeyUsageOID as Usage

from conclave.sdk.engine import Operation
from tests.e2e.acme.client import Acme, b64, csr, names_of, new_key, signed
from tests.e2e.acme.conftest import API, DAY, NAME, ROLE, Authority
from tests.support import loose_der
from tests.support.external_keys import linked_key
from tests.support.harness import wait_until


def usages(certificate: x509.Certificate) -> set[x509.ObjectIdentifier]:
    return set(certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value)


def revoked(ca: Authority) -> list[int]:
    return [
        each.serial_number for each in x509.load_pem_x509_crl(ca.vault.data("pki/cert/crl")["certificate"].encode())
    ]


def test_an_order_stays_ready_while_an_external_key_cannot_sign(ca: Authority, acme: Acme) -> None:
    holder = ca.vault.run(linked_key(ca.vault.fake, "hsm:ca", new_key(), "pki"))
    ca.write("root/rotate/kms", common_name="Held", external_key_ref="hsm:ca", ttl="9000h")
    ca.write("root/replace", default="next")
    order, holder.is_down = acme.proven(NAME), True

    failure = acme.finalize(order, csr(NAME))
    holder.is_down = False

    assert (failure.problem, b"hsm" in failure.body) == ("503 serverInternal", False)
    leaf, root = acme.download(acme.finalize(order, csr(NAME)))
    leaf.verify_directly_issued_by(root)


def test_invalid_identifiers_are_rejected(acme: Acme) -> None:
    names = [
        "",
        "*",
        "a.*.test",
        "a*.test",
        "a.test.",
        "a..test",
        "-a.test",
        "a.test/x",
        "a@b.test",
        "a.test\n",
        "ü.test",
    ]
    names += ["\N{KELVIN SIGN}.test", "127.0.0.1", "*.127.0.0.1", "0x7f000001", "a" * 64 + ".test", "a." * 126 + "test"]
    invalid = [{"type": "dns", "value": name} for name in names] + [
        {"type": "ip", "value": each} for each in (NAME, "::1%lo", "::ffff:127.0.0.1")
    ]

    assert {acme.post("new-order", {"identifiers": [each]}).problem for each in invalid} == {"400 malformed"}
    assert acme.order().problem == acme.order(*[NAME] * 101).problem == "400 malformed"
    assert acme.post("new-order", {"identifiers": [{"type": "email", "value": "a"}]}).problem.endswith("Identifier")


@pytest.mark.parametrize("name", ["other.test", "acme.test", "*.acme.test", "127.0.0.1"])
def test_the_role_limits_the_names(ca: Authority, name: str) -> None:
    ca.write("roles/web", **ROLE, allow_ip_sans=False, allow_wildcard_certificates=False)

    assert ca.account("roles/web/").order(NAME, name).problem == "400 rejectedIdentifier"


@pytest.mark.parametrize("change", [{"allowed_domains": "other.test"}, {"key_type": "rsa"}])
def test_the_role_is_checked_again_before_signing(ca: Authority, change: dict[str, Any]) -> None:
    acme = ca.account("roles/web/")
    order = acme.proven(NAME)
    ca.write("roles/web", **ROLE | change)

    assert acme.finalize(order, csr(NAME)).problem == "400 badCSR"


def test_every_name_needs_a_proof(ca: Authority, acme: Acme) -> None:
    order = acme.order(NAME, "b.acme.test")
    url, proof = acme.challenge(order.json["authorizations"][0], "dns-01")
    ca.hosts.present("dns-01", NAME, proof)
    assert acme.attempt(url)["status"] == "valid"

    assert acme.finalize(order.headers["Location"], csr(NAME, "b.acme.test")).problem == "403 orderNotReady"
    assert acme.post(order.headers["Location"] + "/cert").problem == "403 orderNotReady"


def test_a_deactivated_authorization_ends_its_order(acme: Acme) -> None:
    order = acme.proven(NAME)

    acme.post(acme.post(order).json["authorizations"][0], {"status": "deactivated"})

    assert acme.finalize(order, csr(NAME)).problem == "403 orderNotReady"
    assert acme.post("orders").json == {"orders": []}


def test_other_accounts_do_not_see_an_order(ca: Authority, acme: Acme) -> None:
    order, other = acme.proven(NAME), ca.account()
    authorization = acme.post(order).json["authorizations"][0]
    urls = [order, f"{order}/finalize", f"{order}/cert", authorization, acme.challenge(authorization, "http-01")[0]]

    assert {other.post(url).problem for url in urls} == {"404 malformed"}


def test_an_order_outlasts_bad_requests_and_yields_one_certificate(acme: Acme) -> None:
    order, good = acme.proven(NAME), csr(subject=f"CN={NAME.upper()}")
    bad = [
        b"nonsense",
        good[:-1] + bytes([good[-1] ^ 1]),
        csr(),
        csr(NAME, "b.acme.test"),
        csr(NAME, x509.UniformResourceIdentifier(NAME)),
        csr(NAME, subject="CN=b.acme.test"),
        csr(NAME, extension=x509.BasicConstraints(True, None)),
        csr(NAME, key=acme.key),
        csr(NAME, key=rsa.generate_private_key(65537, 1024)),
    ]

    assert {acme.finalize(order, each).problem for each in bad} == {"400 badCSR"}
    assert names_of(acme.download(acme.finalize(order, good))[0]) == {NAME}
    assert acme.finalize(order, good).problem == "403 orderNotReady"


def test_simultaneous_finalizations_store_one_certificate(ca: Authority, acme: Acme) -> None:
    url, before = acme.proven(NAME) + "/finalize", ca.vault.keys("pki/certs")
    headers = [{"url": url, "kid": acme.kid, "nonce": acme.nonce()} for _ in range(2)]
    bodies = [signed(acme.key, "ES256", header, {"csr": b64(csr(NAME))}) for header in headers]

    async def both() -> list[Any]:
        return await asyncio.gather(
            *(ca.vault.fake.ask(Operation.UPDATE, url.removeprefix(API), body) for body in bodies)
        )

    assert sorted(each.status for each in ca.vault.run(both())) == [200, 403]
    assert len(ca.vault.keys("pki/certs")) == len(before) + 1


def test_the_largest_order_gets_its_certificate(ca: Authority, acme: Acme) -> None:
    names = [f"{'a' * 63}." * 3 + f"{number:030}.acme.test" for number in range(100)]
    order = acme.order(*names)
    for name, authorization in zip(names, order.json["authorizations"], strict=True):
        url, proof = acme.challenge(authorization, "dns-01")
        ca.hosts.present("dns-01", name, proof)
        acme.post(url, {})

    def is_ready() -> bool:
        ca.pass_time(2)
        return bool(acme.post(order.headers["Location"]).json["status"] == "ready")

    wait_until(is_ready, "all names are proven")

    assert names_of(acme.download(acme.finalize(order.headers["Location"], csr(*names)))[0]) == set(names)


def test_unproven_parts_of_a_request_are_left_out(acme: Acme) -> None:
    certificate = acme.obtain(
        NAME, subject=f"CN={NAME},O=admins", extension=x509.ExtendedKeyUsage([Usage.CODE_SIGNING])
    )

    assert certificate.subject.rfc4514_string() == f"CN={NAME}"
    assert usages(certificate) == {Usage.SERVER_AUTH}


@pytest.mark.parametrize("name", ["127.0.0.1", "a" * 63 + ".acme.test"])
def test_a_role_accepts_identifiers_that_make_no_common_name(ca: Authority, name: str) -> None:
    assert names_of(ca.account("roles/web/").obtain(name)) == {name}


def test_the_usages_of_a_role_need_a_setting(ca: Authority) -> None:
    ca.write("roles/web", **ROLE, ext_key_usage_oids=Usage.TIME_STAMPING.dotted_string)
    acme = ca.account("roles/web/")
    assert usages(acme.obtain(NAME)) == {Usage.SERVER_AUTH}

    ca.write("config/acme", allow_role_ext_key_usage=True)

    assert usages(acme.obtain(NAME)) == {Usage.SERVER_AUTH, Usage.CLIENT_AUTH, Usage.TIME_STAMPING}


@pytest.mark.parametrize(
    ("role", "settings", "days"),
    [
        ({}, {}, 32),
        ({"max_ttl": "7d"}, {}, 7),
        ({"ttl": "200d"}, {}, 90),
        ({"not_after": "9999-12-31T23:59:59Z"}, {}, 90),
        ({"ttl": "900d"}, {"max_ttl": 1000 * DAY}, 375),
    ],
)
def test_role_settings_and_issuer_limit_the_lifetime(ca: Authority, role: Any, settings: Any, days: int) -> None:
    ca.write("roles/web", **ROLE, **role)
    ca.write("config/acme", **settings)

    certificate = ca.account("roles/web/").obtain(NAME)

    assert (certificate.not_valid_after_utc - certificate.not_valid_before_utc).days == days


def test_the_account_the_key_and_a_new_owner_of_the_names_can_revoke(ca: Authority, acme: Acme) -> None:
    key, successor = new_key(), ca.account()
    certificates = [acme.obtain(NAME, key=key) for _ in range(3)]
    ca.pass_time(2 * DAY)
    successor.proven(NAME)

    for revoker, certificate in zip((acme, ca.stranger(key=key), successor), certificates, strict=True):
        assert revoker.revoke(certificate, reason=0).status == 200

    assert sorted(revoked(ca)) == sorted(each.serial_number for each in certificates)
    assert acme.revoke(certificates[0]).problem == "400 alreadyRevoked"


def test_nobody_else_can_revoke(ca: Authority, acme: Acme) -> None:
    real, other, key = acme.obtain(NAME, "b.acme.test"), ca.account(), new_key()
    other.proven(NAME)
    other.order("b.acme.test")
    validity = real.not_valid_before_utc, real.not_valid_after_utc
    copy = x509.CertificateBuilder(real.issuer, real.subject, key.public_key(), real.serial_number, *validity)

    assert other.revoke(real).problem == ca.stranger().revoke(real).problem == "403 unauthorized"
    assert ca.stranger(key=key).revoke(copy.sign(key, hashes.SHA256())).problem == "404 malformed"
    assert acme.revoke(real, reason=7).problem == "400 badRevocationReason"
    assert revoked(ca) == []


@pytest.mark.parametrize("kind", ["critical false", "sha-1 and latin-1", "ca false"])
def test_a_request_that_is_not_strict_der_is_finalized(acme: Acme, kind: str) -> None:
    order = acme.finalize(acme.proven(NAME), loose_der.request(**loose_der.REQUESTS[kind]))

    assert names_of(acme.download(order)[0]) == {NAME}


def test_an_order_outside_the_name_constraints_is_rejected(ca: Authority) -> None:
    ca.write("root/generate/internal", common_name="A B", issuer_name="few", key_type="ec", permitted_dns_domains=NAME)
    acme = ca.account("issuer/few/")

    assert acme.order("other.acme.test").problem == "400 rejectedIdentifier"
    assert names_of(acme.obtain(NAME)) == {NAME}
