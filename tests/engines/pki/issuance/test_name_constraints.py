"""No certificate breaks the name constraints of its issuer or of an ancestor."""

from collections.abc import Iterator
from typing import Any

import pytest
from cryptography import x509

from conclave.engines.pki.encoding import name_constraints
from tests.engines.pki.world import Mount, authority, csr
from tests.support import loose_der
from tests.support.loose_der import AUTHORITY, as_pem, ext, name, part, seq, tlv

LIMITS = {
    "permitted_dns_domains": "a.example,.sub.example",
    "excluded_dns_domains": "bad.a.example",
    "permitted_ip_ranges": "10.0.0.0/8,fd00::/8",
    "excluded_ip_ranges": "10.9.0.0/16",
    "permitted_email_addresses": "a.example,boss@b.example",
    "excluded_email_addresses": "root@a.example",
    "permitted_uri_domains": "a.example",
    "excluded_uri_domains": ".bad.a.example",
}
OUTSIDE = x509.SubjectAlternativeName([x509.DNSName("b.example")])
REJECTED = "not authorized to sign for this name"


@pytest.fixture(scope="module")
def limited() -> Iterator[Mount]:
    with authority() as pki:
        pki.root("limited", **LIMITS)
        pki.write("config/issuers", default="limited")
        free = {"allow_any_name": True, "enforce_hostnames": False, "require_cn": False, "allowed_uri_sans": "*"}
        pki.write("roles/any", key_type="ec", ttl="1h", **free)
        yield pki


@pytest.mark.parametrize(
    "fields",
    [
        {"common_name": "a.example", "alt_names": "X.Y.A.Example,x.sub.example,*.x.a.example,notbad.a.example"},
        {"common_name": "Some Body"},
        {"common_name": "w*.x.a.example"},
        {"common_name": "b.example", "exclude_cn_from_sans": True, "alt_names": "a.example"},
        {"common_name": "10.0.0.1", "exclude_cn_from_sans": True, "ip_sans": "10.0.0.1,fd00::1"},
        {"alt_names": "x@a.example,x@s.a.example,boss@B.example"},
        {"uri_sans": "spiffe://a.example/x,https://user@s.a.example:1/,https://bad.a.example"},
    ],
)
def test_names_within_the_constraints_are_issued(limited: Mount, fields: dict[str, Any]) -> None:
    assert limited.write("issue/any", **fields)["certificate"]


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"common_name": "x.other.example"}, 'DNS name "x.other.example" is not permitted'),
        ({"common_name": "x.other.example", "exclude_cn_from_sans": True}, "not permitted"),
        ({"common_name": "a.example", "alt_names": "xa.example"}, "not permitted"),
        ({"common_name": "sub.example"}, "not permitted"),
        ({"common_name": "x.BAD.a.example"}, "excluded"),
        ({"common_name": "*.a.example"}, "excluded"),
        ({"alt_names": "bad.a.example."}, "cannot be matched"),
        ({"alt_names": "root@a.example."}, "cannot be matched"),
        ({"common_name": "bad.a.example.", "exclude_cn_from_sans": True}, "cannot be matched"),
        ({"common_name": "b*.a.example.", "exclude_cn_from_sans": True}, "cannot be matched"),
        ({"common_name": "b*.a.example"}, "excluded"),
        ({"common_name": "w*.other.example"}, "not permitted"),
        ({"ip_sans": "11.0.0.1"}, "not permitted"),
        ({"ip_sans": "::a00:1"}, "not permitted"),
        ({"ip_sans": "10.9.0.1"}, "excluded"),
        ({"alt_names": "x@b.example"}, "not permitted"),
        ({"alt_names": "root@a.example"}, "excluded"),
        ({"uri_sans": "https://a.example@b.example/a.example"}, "not permitted"),
        ({"uri_sans": "https://x.bad.a.example"}, "excluded"),
        ({"uri_sans": "urn:a.example"}, "cannot be matched"),
        ({"uri_sans": "https://10.0.0.1/"}, "cannot be matched"),
    ],
)
def test_a_name_outside_the_constraints_is_rejected(limited: Mount, fields: dict[str, Any], message: str) -> None:
    assert message in limited.rejection("issue/any", **fields)


@pytest.mark.parametrize(
    ("path", "fields"),
    [
        ("sign/any", {"csr": csr("CN=a.example", OUTSIDE)}),
        ("sign-verbatim", {"csr": csr("CN=a.example", OUTSIDE)}),
        ("sign-verbatim", {"csr": csr("CN=b.example")}),
        ("sign-verbatim", {"csr": csr("1.2.840.113549.1.9.1=x@b.example")}),
        ("sign-verbatim", {"csr": csr("", x509.SubjectAlternativeName([x509.DNSName("bad.a.example.")]))}),
        ("root/sign-intermediate", {"csr": csr("CN=Some CA"), "alt_names": "b.example"}),
        ("root/sign-intermediate", {"csr": csr("CN=Some CA", OUTSIDE), "use_csr_values": True}),
        ("root/sign-self-issued", {"certificate": as_pem(loose_der.certificate())}),
    ],
)
def test_every_way_of_signing_checks_them(limited: Mount, path: str, fields: dict[str, Any]) -> None:
    assert REJECTED in limited.rejection(path, ttl="1h", **fields)


def test_an_exclusion_with_a_final_dot_applies() -> None:
    with authority() as pki:
        pki.root("dot", excluded_dns_domains="bad.example.", excluded_email_addresses="root@a.example.")
        pki.write("config/issuers", default="dot")

        for each in ("bad.example", "x.bad.example", "*.example", "root@a.example"):
            assert "excluded" in pki.rejection("issue/any", common_name=each)
        assert pki.write("issue/any", common_name="good.example")["certificate"]


def test_the_work_of_a_check_is_limited(limited: Mount, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(name_constraints, "LOOKUPS_MAX", 100)

    assert "too many names" in limited.rejection(
        "issue/any", alt_names=[f"h{number}.a.example" for number in range(20)]
    )


def test_the_constraints_of_an_ancestor_count_unless_another_path_avoids_them(pki: Mount) -> None:
    top = pki.root("top", common_name="Top CA", permitted_dns_domains="a.example")
    request = pki.write("intermediate/generate/internal", common_name="Below", key_type="ec")["csr"]
    signed = pki.write("issuer/top/sign-intermediate", csr=request, common_name="Below CA", ttl="200h")
    (below,) = pki.write("intermediate/set-signed", certificate=signed["certificate"])["imported_issuers"]
    pki.patch(f"issuer/{below}", manual_chain="self")

    assert pki.issue(f"issuer/{below}/issue/any", common_name="x.a.example")
    assert REJECTED in pki.rejection(f"issuer/{below}/issue/any", common_name="b.example")

    pki.root("wider", "existing", common_name="Top CA", key_ref=top["key_id"])
    assert pki.issue(f"issuer/{below}/issue/any", common_name="b.example")


def test_an_imported_issuer_can_limit_subjects_and_user_principal_names(pki: Mount) -> None:
    directory = tlv(0xA4, name(part(10, 0x0C, b"Acme  Inc")))
    principals = tlv(0xA0, loose_der.oid("1.3.6.1.4.1.311.20.2.3"), tlv(0xA0, tlv(0x0C, b"@a.example")))
    root = loose_der.certificate(extensions=[AUTHORITY, ext(30, seq(tlv(0xA0, seq(directory), seq(principals))))])
    (issuer,) = pki.write("config/ca", pem_bundle=f"{as_pem(root)}\n{loose_der.KEY_PEM}")["imported_issuers"]
    role = {"allow_any_name": True, "key_type": "ec", "allowed_other_sans": "*", "issuer_ref": issuer, "ttl": "1h"}
    pki.write("roles/own", organization="ACME Inc", **role)
    pki.write("roles/other", organization="Other", **role)
    principal = "1.3.6.1.4.1.311.20.2.3;UTF8:ada@"

    assert pki.issue("issue/own", other_sans=principal + "a.example")
    assert "other name" in pki.rejection("issue/own", common_name="x", other_sans=principal + "b.example")
    assert "directory name" in pki.rejection("issue/other", common_name="x")
