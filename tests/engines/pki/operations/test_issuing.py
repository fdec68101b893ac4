"""Roles, and the certificates that are issued and signed under them."""

from base64 import b64decode, b64encode
from collections.abc import Callable
from random import Random
from typing import Any

import asn1crypto.csr
import asn1crypto.pem
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.hazmat.primitives.serialization import load_der_private_key, load_pem_private_key

from conclave.engines.pki.engine import Pki
from conclave.sdk.engine import Operation, Response
from conclave.sdk.errors import InvalidRequest
from tests.clients import auth_of, rejection
from tests.engines.pki.judge import facts
from tests.engines.pki.world import HOUR, Mount, csr, parsed, value_of
from tests.support.fakes import START_NS, data_of

NOW = START_NS // 10**9  # 2027-01-15T08:00:00Z


@pytest.mark.parametrize(("kind", "bits"), [("ec", 0), ("ec", 521), ("ed25519", 0), ("rsa", 0)])
def test_a_certificate_comes_with_its_key_and_is_stored(pki: Mount, kind: str, bits: int) -> None:
    pki.patch("roles/any", key_type="any")

    issued = pki.issue(key_type=kind, key_bits=bits)

    parsed(issued).verify_directly_issued_by(parsed(pki.read("cert/ca")))
    assert load_pem_private_key(issued["private_key"].encode(), None).public_key() == parsed(issued).public_key()
    assert (issued["private_key_type"], issued["not_before"], issued["expiration"]) == (
        kind,
        NOW - 30,
        NOW + 100 * HOUR,
    )
    assert parsed(pki.read(f"cert/{issued['serial_number'].upper().replace(':', '-')}")) == parsed(issued)


def test_a_certificate_has_the_same_text_when_it_is_read_later(pki: Mount) -> None:
    for length in range(1, 61):  # last lines of many lengths
        issued = pki.issue(alt_names="a" * length)

        assert pki.read(f"cert/{issued['serial_number']}")["certificate"] == issued["certificate"]


def test_a_changed_role_applies_to_the_next_subject(pki: Mount) -> None:
    pki.patch("roles/any", organization="Old", allowed_user_ids="*", allowed_serial_numbers="*")
    first = pki.issue(common_name="a", serial_number="7", user_ids="x,y")
    second = pki.issue(common_name="b")
    pki.patch("roles/any", organization=["New", "", "New"], country="DE")

    subjects = [parsed(each).subject.rfc4514_string() for each in (first, second, pki.issue(common_name="c"))]

    assert subjects == ["UID=y,UID=x,2.5.4.5=7,CN=a,O=Old", "CN=b,O=Old", "CN=c,O=New,C=DE"]


def test_der_and_bundles(pki: Mount) -> None:
    der, bundle = pki.issue(format="der"), pki.issue(format="pem_bundle", private_key_format="pkcs8")

    key = load_der_private_key(b64decode(der["private_key"]), None)
    assert x509.load_der_x509_certificate(b64decode(der["certificate"])).public_key() == key.public_key()
    assert bundle["certificate"].startswith("-----BEGIN PRIVATE KEY")
    assert bundle["certificate"].endswith(bundle["issuing_ca"])


def test_a_patch_keeps_the_other_fields_and_a_write_resets_them(pki: Mount) -> None:
    patched = pki.patch("roles/any", key_type="rsa", ttl=None)

    assert (patched["allow_any_name"], patched["key_bits"], patched["ttl"]) == (True, 2048, 0)
    assert pki.write("roles/any", **patched) == patched
    assert not pki.write("roles/any")["allow_any_name"]


@pytest.mark.parametrize(
    "fields",
    [
        {"key_bits": 1024},
        {"key_type": "dsa"},
        {"signature_bits": 1},
        {"ttl": 2, "max_ttl": 1},
        {"not_after": "soon"},
        {"not_after_bound": "x"},
        {"cn_validations": "disabled,email"},
        {"allowed_other_sans": "1.2.3"},
        {"ext_key_usage_oids": "x"},
        {"allowed_ip_sans_cidr": "10/8"},
        {"policy_identifiers": "[1]"},
        {"allowed_domains": ["*.a"] * 129},
    ],
    ids=lambda fields: next(iter(fields)),
)
def test_a_malformed_role_is_not_stored(pki: Mount, fields: dict[str, Any]) -> None:
    pki.rejection("roles/bad", **fields)

    assert pki.vault.keys("pki/roles") == ["any"]


@pytest.mark.parametrize(
    ("role", "fields", "end"),
    [
        ({"max_ttl": "200h"}, {"ttl": "300h"}, 200 * HOUR),
        ({}, {"not_after": "2027-01-15T11:00:00+01:00"}, 2 * HOUR),
        ({"not_after": "2027-01-15T09:00:00Z"}, {"not_after": "2027-06-01T00:00:00Z"}, HOUR),
    ],
)
def test_the_end_of_the_validity(pki: Mount, role: Any, fields: Any, end: int) -> None:
    pki.patch("roles/any", **role)

    assert pki.issue(**fields)["expiration"] == NOW + end


@pytest.mark.parametrize(
    ("role", "fields", "message"),
    [
        ({}, {"ttl": "9000h"}, "beyond the expiration of the CA"),
        ({}, {"not_after": "2020-01-01T00:00:00Z"}, "is later than"),
        ({"not_after_bound": "forbid"}, {"not_after": "2027-01-16T00:00:00Z"}, "cannot be provided"),
        ({"not_after_bound": "ttl-limited"}, {"not_after": "2027-06-01T00:00:00Z"}, "cannot end after"),
        ({"not_after_bound": "2027-01-16T00:00:00Z"}, {}, "cannot end after"),
        ({"not_before_bound": "duration"}, {"not_before": "2027-01-01T00:00:00Z"}, "cannot be before"),
        ({}, {"alt_names": [f"h{number}" for number in range(1000)]}, "at most 1000"),
        ({}, {"alt_names": ["ü" * 50] * 21}, "use Punycode"),
        ({"enforce_hostnames": False}, {"alt_names": "a\0b@example.com"}, "control character"),
    ],
)
def test_a_request_beyond_a_bound_is_rejected(pki: Mount, role: Any, fields: Any, message: str) -> None:
    pki.patch("roles/any", **role)

    assert message in pki.rejection("issue/any", common_name="a", **fields)


def test_a_client_cannot_choose_the_issuer_by_a_field(pki: Mount) -> None:
    other = pki.root("other")["certificate"]

    assert pki.issue(issuer_ref="other")["issuing_ca"] != other
    assert pki.issue("issuer/other/issue/any")["issuing_ca"] == other


def test_long_and_international_names(pki: Mount) -> None:
    long = f"{'a' * 60}.default.svc.cluster.local"

    found = facts(pki.issue(common_name=long, alt_names="MÜNCHEN.example")["certificate"])

    assert {("common_name", long), ("dns_name", long), ("dns_name", "xn--mnchen-3ya.example")} <= found


def test_policies_with_qualifiers(pki: Mount) -> None:
    pki.patch("roles/any", policy_identifiers='[{"oid": "1.2.3", "cps": "https://example.com", "notice": "a, b"}]')

    (policy,) = value_of(parsed(pki.issue()), x509.CertificatePolicies)

    assert policy.policy_qualifiers == ["https://example.com", x509.UserNotice(None, "a, b")]


def test_templates_allow_the_names_of_the_client_but_no_globs_in_them(pki: Mount) -> None:
    vault = pki.vault
    vault.write("sys/policies/acl/issue", {"policy": 'path "pki/issue/*" { capabilities = ["update"] }'})
    vault.write("sys/auth/approle", {"type": "approle"})
    vault.write("auth/approle/role/a", {"role_id": "a", "token_policies": "issue"})
    secret_id = data_of(vault.write("auth/approle/role/a/secret-id"))["secret_id"]
    auth = auth_of(vault.write("auth/approle/login", {"role_id": "a", "secret_id": secret_id}))
    vault.write(f"identity/entity/id/{auth.entity_id}", {"name": "ada", "metadata": {"team": "*"}})
    pki.patch(
        "roles/any",
        allow_any_name=False,
        allow_bare_domains=True,
        allow_glob_domains=True,
        allowed_domains="{{identity.entity.name}}.test,{{identity.entity.metadata.team}}.test",
        allowed_domains_template=True,
        allowed_uri_sans="spiffe://{{identity.entity.name}}/*",
        allowed_uri_sans_template=True,
    )

    def issue(name: str, uri: str = "") -> Any:
        return vault.write("pki/issue/any", {"common_name": name, "uri_sans": uri}, token=auth.client_token)

    assert isinstance(issue("ada.test", "spiffe://ada/web"), Response)
    assert "not valid for this role" in rejection(issue("ada.test", "spiffe://bob/web"))
    assert "not allowed" in rejection(issue("bob.test"))
    assert "not allowed" in pki.rejection("issue/any", common_name="ada.test")


@pytest.mark.parametrize(
    "paste",
    [
        lambda text: "\ufeff" + text.replace("\n", "\r\n"),
        lambda text: text.replace("\n", "\\n"),
        lambda text: "Subject: a\n  " + text.replace("\n", " "),
        lambda text: text.replace("CERTIFICATE", "NEW CERTIFICATE"),
        lambda text: text.replace("-\n", "-\n  ", 1),
        lambda text: text + csr("CN=b"),
        str.rstrip,
    ],
)
def test_a_pasted_request_is_signed(pki: Mount, paste: Callable[[str], str]) -> None:
    assert parsed(pki.write("sign/any", csr=paste(csr("CN=a")))).subject.rfc4514_string() == "CN=a"


def test_a_request_with_sha1_is_signed_only_if_its_signature_is_right(pki: Mount) -> None:
    key = rsa.generate_private_key(65537, 2048)
    label, _, der = asn1crypto.pem.unarmor(csr("CN=a", key=key).encode())
    request = asn1crypto.csr.CertificationRequest.load(der)
    request["signature_algorithm"] = {"algorithm": "sha1_rsa"}
    wrong = asn1crypto.pem.armor(label, request.dump()).decode()
    request["signature"] = key.sign(request["certification_request_info"].dump(), padding.PKCS1v15(), hashes.SHA1())
    right = asn1crypto.pem.armor(label, request.dump()).decode()

    assert "signature invalid" in pki.rejection("sign-verbatim", csr=wrong)
    assert parsed(pki.write("sign-verbatim", csr=right)).public_key() == key.public_key()


def test_unfit_keys_are_not_signed(pki: Mount) -> None:
    weak = csr("CN=a", key=rsa.generate_private_key(65537, 1024))

    assert "keys of type ec" in pki.rejection("sign/any", csr=weak)
    assert "unsafe" in pki.rejection("sign-verbatim", csr=weak)
    assert "minimum of a 256-bit" in pki.rejection(
        "sign/any", csr=csr("CN=a", key=ec.generate_private_key(ec.SECP224R1()))
    )


def test_sign_verbatim_copies_extensions_but_creates_no_authority(pki: Mount) -> None:
    own = x509.UnrecognizedExtension(x509.ObjectIdentifier("1.2.3.4"), b"\x05\x00")

    signed = parsed(pki.write("sign-verbatim", csr=csr("CN=a,O=b", own, x509.BasicConstraints(True, None))))

    assert signed.subject.rfc4514_string() == "CN=a,O=b"
    assert value_of(signed, x509.UnrecognizedExtension) == own
    assert value_of(signed, x509.BasicConstraints) is None


def corrupt(text: str, random: Random) -> str:
    first, *lines, last = text.splitlines()
    der = bytearray(b64decode("".join(lines)))
    der[random.randrange(len(der))] ^= 1 << random.randrange(8)
    return f"{first}\n{b64encode(der).decode()}\n{last}"


def test_a_corrupt_request_is_never_signed(pki: Mount) -> None:
    random, request = Random(0), csr("CN=a", x509.SubjectAlternativeName([x509.DNSName("a")]))

    assert "truncated" in pki.rejection("sign/any", csr=request[:-40])
    for _ in range(200):
        outcome = pki.vault.write("pki/sign/any", {"csr": corrupt(request, random)})
        # A flip in the count of a signature's unused bits can leave the request intact.
        assert isinstance(outcome, InvalidRequest) or parsed(data_of(outcome)).subject.rfc4514_string() == "CN=a"


@pytest.mark.filterwarnings("ignore::UserWarning")  # the library's remarks on malformed certificates
def test_corrupt_certificates_and_keys_cause_no_internal_error(pki: Mount) -> None:
    random, root = Random(0), pki.root("other", "exported")
    paths = [("config/ca", "pem_bundle"), ("revoke", "certificate"), ("root/sign-self-issued", "certificate")]

    for path, field in paths * 100:
        text = corrupt(root[random.choice(("certificate", "certificate", "private_key"))], random)

        assert isinstance(pki.vault.write(f"pki/{path}", {field: text}), Response | InvalidRequest), (path, text)


@pytest.mark.long
def test_odd_values_in_any_field_cause_no_internal_error(pki: Mount) -> None:
    values = ["", "ü\0/", "*", "{{", "a@", -1, 2**62, "2562047h", "9999-12-31T23:59:59Z", [""], [{}], True]
    usual = {"common_name": "a", "key_type": "ec", "csr": csr("CN=a"), "allow_any_name": True}
    own = [each for each in Pki.declarations() if each.operation is Operation.UPDATE and "acme" not in each.pattern]

    for number, declared in enumerate({each.handler_name: each for each in own}.values()):
        mount = Mount(pki.vault, f"m{number}")
        mount.root("root")
        mount.write("roles/r", **usual)
        path = declared.pattern.format(role="r", name="r", issuer_ref="default", key_ref="default", exported="internal")
        for field in declared.fields.__struct_fields__ if declared.fields else ():
            for value in values:
                outcome = pki.vault.write(f"{mount.path}/{path}", usual | {field: value})
                assert isinstance(outcome, Response | InvalidRequest), (path, field, value)
                if isinstance(outcome, Response):
                    after = pki.vault.write(f"{mount.path}/issue/r", usual)
                    assert isinstance(after, Response | InvalidRequest), (path, field, value)


@pytest.mark.parametrize(
    ("allowed", "asked", "prefix"),
    [("allowed_uri_sans", "uri_sans", "a:"), ("allowed_user_ids", "user_ids", "")],
)
def test_globs_are_limited_by_their_work(pki: Mount, allowed: str, asked: str, prefix: str) -> None:
    globs = [prefix + "*a" * 400 + f"*b{number}*" for number in range(255)]
    pki.write("roles/globs", allow_any_name=True, key_type="ec", **{allowed: [*globs, "*"]})
    names = [prefix + "a" * 900 + str(number) for number in range(200)]

    assert "take too long" in pki.rejection("issue/globs", common_name="x", **{asked: names})


def test_many_usual_names_and_globs_are_within_the_limit(pki: Mount) -> None:
    globs = [f"*.team{number}.example.com" for number in range(128)]
    pki.write("roles/globs", allowed_domains=globs, allow_glob_domains=True, key_type="ec", require_cn=False)

    assert pki.write("issue/globs", alt_names=[f"host{number}.team127.example.com" for number in range(256)])


def test_the_subject_of_a_request_is_limited(pki: Mount) -> None:
    assert "at most 512 attributes" in pki.rejection("sign-verbatim", csr=csr(",".join(["O=a"] * 513)))
