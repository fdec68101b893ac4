"""Roots, intermediates, their keys and chains."""

from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.x509.verification import PolicyBuilder, Store

from conclave.engines.pki.encoding.formats import written_key
from conclave.engines.pki.store import catalog
from tests.clients import rejection
from tests.engines.pki.world import Mount, csr, parsed, value_of


def intermediate(parent: Mount, **fields: Any) -> Mount:
    child = Mount(parent.vault, "child")
    request = child.write("intermediate/generate/internal", common_name="Child CA", key_type="ec")["csr"]
    signed = parent.write("root/sign-intermediate", csr=request, format="pem_bundle", **fields)
    child.write("intermediate/set-signed", certificate=signed["certificate"])
    child.write("roles/any", allow_any_name=True, key_type="ec", ttl="1h")
    return child


def verify(issued: Any, root: Any, host: str) -> int:
    """Verify a certificate as a browser does, and return the length of its path."""
    policy = PolicyBuilder().store(Store([parsed(root)])).time(parsed(issued).not_valid_before_utc)
    chain = x509.load_pem_x509_certificates("\n".join(issued["ca_chain"]).encode())
    return len(policy.build_server_verifier(x509.DNSName(host)).verify(parsed(issued), chain))


def test_an_intermediate_is_trusted_within_its_name_constraints(pki: Mount) -> None:
    child = intermediate(pki, permitted_dns_domains="example.com", excluded_dns_domains="hr.example.com")

    assert verify(child.issue(), pki.read("cert/ca"), "www.example.com") == 3
    assert "excluded by a constraint" in child.rejection("issue/any", common_name="hr.example.com")


def test_the_path_length_shrinks_with_each_level(pki: Mount) -> None:
    pki.root("limited", max_path_length=1)

    child = intermediate(pki, issuer_ref="limited")

    assert "max path length of zero" in child.rejection("root/sign-intermediate", csr=csr("CN=a"))


def test_roots_that_sign_each_other_have_finite_chains(pki: Mount) -> None:
    roots = {
        "root": pki.read("issuer/root"),
        "next": pki.write("root/rotate/internal", common_name="next", key_type="ec"),
    }
    for name, signer in (("root", "next"), ("next", "root")):
        request = pki.write("intermediate/cross-sign", common_name=name, key_ref=roots[name]["key_id"])["csr"]
        signed = pki.write(f"issuer/{signer}/sign-intermediate", csr=request, use_csr_values=True)
        pki.write("issuers/import/cert", pem_bundle=signed["certificate"])
    pki.write("root/replace")

    issued = pki.issue(remove_roots_from_chain=True)

    assert verify(issued, roots["root"], "www.example.com") == 3
    assert len(pki.read("issuer/next")["ca_chain"]) == 4
    assert len(pki.patch("issuer/next", manual_chain="self,root")["ca_chain"]) == 2


def test_a_self_issued_certificate_is_cross_signed(pki: Mount) -> None:
    other = pki.root("other")

    signed = parsed(pki.write("root/sign-self-issued", certificate=other["certificate"]))

    signed.verify_directly_issued_by(parsed(pki.read("cert/ca")))
    assert (signed.subject, signed.public_key()) == (parsed(other).subject, parsed(other).public_key())


def test_an_issuer_signs_once_its_key_is_imported(pki: Mount) -> None:
    root = Mount(pki.vault, "elsewhere").root("far", "exported", key_type="rsa")
    (issuer,) = pki.write("issuers/import/cert", pem_bundle=root["certificate"])["imported_issuers"]
    assert "import its key" in pki.rejection(f"issuer/{issuer}/issue/any", common_name="a")

    key_id = pki.write("keys/import", pem_bundle=root["private_key"])["key_id"]

    assert verify(pki.issue(f"issuer/{issuer}/issue/any"), root, "www.example.com") == 2
    assert pki.listed(issuer=issuer) == []
    again = pki.write("config/ca", pem_bundle=f"{root['private_key']}\n{root['certificate']}")
    assert (again["existing_issuers"], again["existing_keys"]) == ([issuer], [key_id])


def test_a_bundle_with_a_leaf_imports_nothing(pki: Mount) -> None:
    assert "non-CA" in pki.rejection("config/ca", pem_bundle=pki.issue(format="pem_bundle")["certificate"])
    assert len(pki.vault.keys("pki/keys")) == 1


def test_a_public_key_with_invented_private_numbers_proves_nothing(pki: Mount) -> None:
    key = rsa.generate_private_key(65537, 2048)
    signed = pki.write("sign-verbatim", csr=csr("CN=a", key=key))
    real = key.private_numbers()
    wrong = rsa.RSAPrivateNumbers(real.p, real.q, 3, 3, 3, real.iqmp, real.public_numbers)
    text = written_key(wrong.private_key(unsafe_skip_rsa_key_validation=True))

    assert "do not belong together" in pki.rejection(
        "revoke-with-key", certificate=signed["certificate"], private_key=text
    )


def test_the_default_follows_the_latest_issuer_only_on_request(pki: Mount) -> None:
    pki.root("second")
    assert pki.read("issuer/default")["issuer_name"] == "root"

    pki.write("config/issuers", default_follows_latest_issuer=True)
    pki.root("third")

    assert pki.read("issuer/default")["issuer_name"] == "third"


def test_a_key_can_be_deleted_only_after_its_issuer(pki: Mount) -> None:
    assert "Key in Use" in rejection(pki.vault.delete("pki/key/default"))

    pki.vault.delete("pki/issuer/root")
    pki.vault.delete("pki/key/default")

    assert rejection(pki.vault.list("pki/keys")) == "NotFound"
    assert pki.download("ca") == pki.download("crl") == b""


def test_names_are_unique_and_issuers_are_limited(pki: Mount, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(catalog, "ISSUERS_MAX", 2)
    pki.root("second")

    assert "already in use" in pki.rejection("issuer/second", issuer_name="root")
    assert "reserved" in pki.rejection("key/default", key_name="default")
    assert "at most 2 issuers" in pki.rejection("root/generate/existing", common_name="third")


def test_a_certificate_is_cut_to_the_end_of_its_issuer(pki: Mount) -> None:
    end = pki.root("short", ttl="1h")["expiration"]
    pki.patch("issuer/short", leaf_not_after_behavior="truncate")

    assert pki.issue("issuer/short/issue/any")["expiration"] == end


def test_urls_come_from_templates_unless_the_issuer_has_its_own(pki: Mount) -> None:
    def url() -> Any:
        return value_of(parsed(pki.issue()), x509.CRLDistributionPoints)[0].full_name[0].value

    pki.write("config/urls", crl_distribution_points="{{cluster_aia_path}}/{{issuer_id}}", enable_templating=True)
    assert "config/cluster has no value" in pki.rejection("issue/any", common_name="a")
    pki.write("config/cluster", aia_path="http://pki.test")
    assert url() == f"http://pki.test/{pki.read('issuer/root')['issuer_id']}"
    pki.patch("issuer/root", crl_distribution_points="http://own.test")
    assert url() == "http://own.test"


def test_changed_urls_apply_to_the_next_certificate(pki: Mount) -> None:
    def urls_after(path: str, **fields: Any) -> list[str]:
        pki.write(path, **fields)
        return [each.full_name[0].value for each in value_of(parsed(pki.issue()), x509.CRLDistributionPoints) or ()]

    template = {"crl_distribution_points": "{{cluster_aia_path}}/crl", "enable_templating": True}
    assert urls_after("config/cluster", aia_path="http://a.test") == []
    assert urls_after("config/urls", **template) == ["http://a.test/crl"]
    assert urls_after("config/cluster", aia_path="http://b.test") == ["http://b.test/crl"]
    assert urls_after("config/urls", crl_distribution_points=[]) == []


def test_a_revoked_issuer_is_on_the_crl_of_its_parent_and_stays_revoked(pki: Mount) -> None:
    request = pki.write("intermediate/generate/internal", common_name="child", key_type="ec")["csr"]
    signed = pki.write("root/sign-intermediate", csr=request)
    (first,) = pki.write("intermediate/set-signed", certificate=signed["certificate"])["imported_issuers"]

    pki.write(f"issuer/{first}/revoke")
    pki.vault.delete(f"pki/issuer/{first}")
    (second,) = pki.write("intermediate/set-signed", certificate=signed["certificate"])["imported_issuers"]

    assert pki.listed() == [parsed(signed).serial_number]
    assert "only had usage" in pki.rejection(f"issuer/{second}/issue/any", common_name="a")
    assert "was revoked" in pki.rejection(f"issuer/{second}", usage="issuing-certificates")
