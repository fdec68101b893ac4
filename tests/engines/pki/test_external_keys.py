"""Issuers whose keys stay with a holder, also while that holder fails."""

from base64 import b64encode
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509 import ocsp

from conclave.engines.pki.encoding.algorithms import key_kind
from conclave.engines.pki.encoding.formats import written_key
from conclave.engines.pki.store.ocsp_cache import (
    OTHER_SIGNATURES_PER_SECOND,
    OTHER_WAITING_MAX,
    RESPONSES_MAX,
    Answer,
    OcspCache,
)
from tests.clients import rejection
from tests.engines.pki.world import HOUR, KEY, Mount, csr, parsed
from tests.support.external_keys import linked_key

GRANT = "sys/external-keys/configs/hsm/keys/ca/grants/pki"


def external_root(pki: Mount, key: Any = KEY, **fields: Any) -> Any:
    """Create the default issuer `hsm`, and return the holder of its key."""
    holder = pki.vault.run(linked_key(pki.vault.fake, "hsm:ca", key, "pki"))
    pki.root("hsm", "kms", external_key_ref="hsm:ca", **fields)
    pki.write("config/issuers", default="hsm")
    assert pki.listed() == []
    return holder


def during_next_call(holder: Any, change: Callable[[], Awaitable[object]]) -> None:
    async def call(request: Any) -> Any:
        del holder.call
        await change()
        return await holder.call(request)

    holder.call = call


def ask(pki: Mount, issued: Any, *, serial: int = 0, nonce: bytes = b"") -> ocsp.OCSPResponse:
    known = pki.ocsp(issued)
    builder = ocsp.OCSPRequestBuilder().add_certificate_by_hash(
        known.issuer_name_hash, known.issuer_key_hash, serial or known.serial_number, hashes.SHA256()
    )
    if nonce:
        builder = builder.add_extension(x509.OCSPNonce(nonce), critical=False)
    return ocsp.load_der_ocsp_response(
        pki.download(f"ocsp/{b64encode(builder.build().public_bytes(Encoding.DER)).decode()}")
    )


@pytest.mark.parametrize("key_type", ["ec", "rsa", "ed25519", "mldsa"])
def test_every_route_signs_with_an_external_key(pki: Mount, key_type: str) -> None:
    key = key_kind(key_type, 0).generate()
    external_root(pki, key, use_pss=True, key_name="held")
    request = pki.write("intermediate/generate/kms", common_name="sub", external_key_ref="hsm:ca")["csr"]
    crossing = pki.write("intermediate/cross-sign", common_name="sub", key_ref="held", use_pss=True)["csr"]

    certificates = [
        pki.read("issuer/hsm"),
        pki.issue(),
        pki.write("sign/any", csr=csr("CN=a")),
        pki.write("sign-verbatim", csr=crossing, ttl="1h"),
        pki.write("root/sign-intermediate", csr=request, ttl="1h"),
        pki.write("root/sign-self-issued", certificate=pki.read("issuer/root")["certificate"]),
    ]
    revoked = pki.respond("revoke", serial_number=certificates[1]["serial_number"])
    merged = pki.write("issuer/hsm/resign-crls", crls=[pki.read("issuer/hsm/crl")["crl"]])["crl"]

    for each in certificates:
        parsed(each).verify_directly_issued_by(parsed(certificates[0]))
    assert not revoked.warnings
    assert (pki.listed(), pki.listed("crl/delta")) == ([parsed(certificates[1]).serial_number], [])
    assert x509.load_pem_x509_crl(merged.encode()).is_signature_valid(key.public_key())
    assert pki.ocsp(certificates[1]).certificate_status.name == "REVOKED"
    assert pki.read("key/held")["key_type"] == "external-key"


def test_linking_a_key_lets_its_imported_issuer_sign(pki: Mount) -> None:
    external_root(pki)
    root = pki.read("issuer/hsm")
    pki.vault.delete("pki/root")
    pki.write("issuers/import/cert", pem_bundle=root["certificate"])

    linked = pki.write("keys/generate/kms", external_key_ref="hsm:ca")

    assert (linked["key_type"], linked["external_key_ref"], pki.listed()) == ("ec", "hsm:ca", [])
    parsed(pki.issue()).verify_directly_issued_by(parsed(root))


def test_the_place_of_a_key_is_never_other_than_requested(pki: Mount) -> None:
    pki.vault.run(linked_key(pki.vault.fake, "hsm:ca", KEY, "pki"))
    pki.write("keys/import", pem_bundle=written_key(KEY))

    assert "kept elsewhere" in pki.rejection("keys/generate/kms", external_key_ref="hsm:ca")
    assert "cannot specify" in pki.rejection("keys/generate/internal", external_key_ref="hsm:ca")
    assert "must specify" in pki.rejection("root/generate/kms", common_name="a")


@pytest.mark.parametrize("fault", ["down", "hanging", "grant"])
def test_a_revocation_is_stored_while_its_crl_cannot_be_signed(
    pki: Mount, fault: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("conclave.engines.pki.store.crl.HOLDER_WAIT_SECONDS_MAX", 0.05)  # Threads need the real loop.
    holder, issued = external_root(pki), pki.issue()
    holder.is_down = fault == "down"
    if fault == "hanging":
        holder.hang()
    if fault == "grant":
        pki.vault.delete(GRANT)
        assert "grant" in pki.rejection("issue/any", common_name="a")

    response = pki.respond("revoke", serial_number=issued["serial_number"])

    assert "the revocation is stored" in response.warnings[0]
    assert (pki.listed(), pki.read("issuer/hsm")["crl_overdue"]) == ([], True)
    assert [pki.revoked("issuer/root/issue/any")] == pki.listed(issuer="root")
    if fault != "hanging":
        pki.wait(lambda: pki.vault.fake.pipeline.metrics.rotation_failures.value > 0)
    holder.is_down = False
    holder.resume()
    pki.vault.write(GRANT, {})
    pki.wait(lambda: not pki.read("issuer/hsm")["crl_overdue"])
    assert pki.listed() == [parsed(issued).serial_number]


def test_a_swapped_key_issues_nothing(pki: Mount) -> None:
    external_root(pki).keys["ca"] = key_kind("ec", 0).generate()

    assert rejection(pki.vault.write("pki/issue/any", {"common_name": "a"})).startswith("HolderFailed")


def test_cached_responses_outlast_an_outage_but_no_revocation_or_expiry(pki: Mount) -> None:
    pki.write("config/crl", auto_rebuild=True)
    holder, good, bad = external_root(pki), pki.issue(), pki.issue()
    assert [pki.ocsp(each).certificate_status.name for each in (good, bad)] == ["GOOD", "GOOD"]
    holder.is_down = True

    pki.write("revoke", serial_number=bad["serial_number"])

    assert pki.ocsp(bad).response_status.name == "TRY_LATER"
    pki.pass_time(2 * HOUR)
    assert pki.ocsp(good).certificate_status.name == "GOOD"
    pki.pass_time(12 * HOUR)
    assert pki.ocsp(good).response_status.name == "TRY_LATER"


def test_nonces_and_unknown_serial_numbers_have_a_budget_of_their_own(pki: Mount) -> None:
    holder, issued, other = external_root(pki), pki.issue(), pki.issue()
    before = holder.calls

    first = ask(pki, issued, nonce=b"first")
    unknown = [ask(pki, issued, serial=serial) for serial in range(1, 20)]
    last = ask(pki, issued, nonce=b"last")

    assert holder.calls - before == 1 + OTHER_SIGNATURES_PER_SECOND
    assert (first.extensions[0].value, len(last.extensions)) == (x509.OCSPNonce(b"first"), 0)
    assert (unknown[-1].response_status.name, pki.ocsp(other).certificate_status.name) == ("TRY_LATER", "GOOD")


def test_unfinished_signatures_hold_back_only_their_own_kind() -> None:
    cache = OcspCache()
    with ExitStack() as stack:
        for _ in range(OTHER_WAITING_MAX):
            stack.enter_context(cache.waiting(is_known=False))

        assert (cache.spend(0, is_known=False), cache.spend(0, is_known=True)) == (False, True)
    assert cache.spend(0, is_known=False)


def test_tidy_ends_during_an_outage_and_catches_up_later(pki: Mount) -> None:
    holder, serial = external_root(pki), pki.revoked(ttl="1h")
    pki.revoked("issuer/root/issue/any", ttl="90m")
    pki.pass_time(2 * HOUR)
    holder.is_down = True

    pki.respond("tidy", tidy_revoked_certs=True, safety_buffer=1)
    pki.pass_time(61)

    assert (pki.tidied()["revoked_cert_deleted_count"], pki.listed()) == (1, [serial])
    holder.is_down = False
    assert (pki.tidy(tidy_revoked_certs=True)["revoked_cert_deleted_count"], pki.listed()) == (1, [])


def test_unknown_serial_numbers_do_not_displace_cached_responses() -> None:
    cache, known = OcspCache(), Answer("issuer", b"", 60, is_known=True)
    cache.put(known, 0, b"kept")

    for number in range(RESPONSES_MAX + 1):
        cache.put(Answer("issuer", number.to_bytes(4), 60), 0, b"other")

    assert cache.get(known, 0, 60) == b"kept"


@pytest.mark.parametrize(("deleted", "reason"), [(GRANT, "grant"), ("pki/issuer/hsm", "issuer")])
@pytest.mark.parametrize("path", ["issue/any", "root/sign-self-issued"])
def test_no_certificate_outlasts_a_deletion_during_its_signature(
    pki: Mount, path: str, deleted: str, reason: str
) -> None:
    fields = {"common_name": "a"} if path == "issue/any" else {"certificate": pki.read("issuer/root")["certificate"]}
    during_next_call(external_root(pki), lambda: pki.vault.fake.delete(deleted))

    assert reason in pki.rejection(path, **fields)


def test_a_revocation_during_the_signature_of_a_crl_is_in_the_next(pki: Mount) -> None:
    holder, second = external_root(pki), pki.issue()
    first = pki.issue()
    during_next_call(holder, lambda: pki.vault.fake.write("pki/revoke", {"serial_number": second["serial_number"]}))

    pki.write("revoke", serial_number=first["serial_number"])
    pki.wait(lambda: not pki.read("issuer/hsm")["crl_overdue"])

    assert pki.listed() == [parsed(each).serial_number for each in (first, second)]


def test_an_expired_certificate_is_not_revoked_silently(pki: Mount) -> None:
    external_root(pki)
    issued = pki.issue(ttl="1m")
    pki.pass_time(120)

    assert "already expired" in pki.respond("revoke", serial_number=issued["serial_number"]).warnings[0]
