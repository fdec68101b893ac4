"""Only claims in the form of kube-apiserver are signed, and each decision has a legible audit record."""

import base64
import json

import pytest

from conclave.engines.kubernetes_signer.claims import AUDIENCES_MAX, CLAIMS_CHARACTERS_MAX
from conclave.sdk import Operation
from tests.clients import rejection
from tests.engines.kubernetes_signer.signer import ISSUER, MOUNT, encoded, key_id_of

NOT_A_TOKEN = "the claims are not those of a service account's token"
ACCOUNT = {"namespace": "shop", "serviceaccount": {"name": "web"}}


@pytest.fixture
def audit_log(signer, tmp_path):
    path = tmp_path / "audit.log"
    signer.vault.write("sys/audit/file", {"type": "file", "options": {"file_path": str(path)}})
    return path


def last_record(path):
    return json.loads(path.read_text().splitlines()[-1])


def test_the_least_claims_and_a_single_audience_are_signed(signer):
    claims = signer.claims(aud="db", **{"kubernetes.io": ACCOUNT})
    del claims["nbf"], claims["jti"]

    signed = signer.write("sign", claims=encoded(claims)).data

    assert (signed["audiences"], signed["pod"], signed["token_id"]) == (["db"], "", "")


def test_any_node_signs(signer):
    match = signer.vault.fake.pipeline.engines["kubernetes-signer"].match("sign", Operation.UPDATE)

    assert not match.declaration.writes


@pytest.mark.parametrize(
    ("more", "message"),
    [
        ({"iss": "https://other"}, f'the token\'s issuer is "https://other", but the signer\'s is "{ISSUER}"'),
        ({"sub": "system:serviceaccount:kube-system:admin"}, "is not its service account shop/web"),
        ({"sub": "admin\n" * 100}, "is not its service account shop/web"),
        ({"Sub": "admin"}, NOT_A_TOKEN),
        ({"\N{LATIN SMALL LETTER LONG S}ub": "admin"}, NOT_A_TOKEN),
        ({"groups": ["system:masters"]}, NOT_A_TOKEN),
        ({"x\n" * 1000: 1}, NOT_A_TOKEN),
        ({"kubernetes.io/serviceaccount/namespace": "kube-system"}, NOT_A_TOKEN),
        ({"kubernetes.io": ACCOUNT | {"Namespace": "kube-system"}}, NOT_A_TOKEN),
        ({"kubernetes.io": ACCOUNT | {"serviceaccount": {"name": "web", "NAME": "admin"}}}, NOT_A_TOKEN),
        ({"kubernetes.io": ACCOUNT | {"namespace": "shop:web"}}, NOT_A_TOKEN),
        ({"kubernetes.io": ACCOUNT | {"namespace": "shop\n"}}, NOT_A_TOKEN),
        ({"kubernetes.io": ACCOUNT | {"pod": None}}, NOT_A_TOKEN),
        ({"kubernetes.io": ACCOUNT | {"attestations": {"groups": ["admins"]}}}, NOT_A_TOKEN),
        ({"aud": []}, NOT_A_TOKEN),
        ({"aud": None}, NOT_A_TOKEN),
        ({"aud": [["db"]]}, NOT_A_TOKEN),
        ({"aud": ["db"] * (AUDIENCES_MAX + 1)}, NOT_A_TOKEN),
        *[({"exp": odd}, NOT_A_TOKEN) for odd in (None, True, 0, -1, 2e9, "2000000000", 2**63, 10**400)],
        ({"exp": float("nan")}, "not valid JSON"),
        ({"jti": "\ud800"}, "not valid JSON"),
        ({"jti": "x" * CLAIMS_CHARACTERS_MAX}, f"more than {CLAIMS_CHARACTERS_MAX} characters"),
    ],
)
def test_other_claims_are_denied_in_one_short_line(signer, more, message):
    denial = signer.denial(signer.claims(**more))

    assert message in denial
    assert denial.isprintable()
    assert len(denial) < 400


@pytest.mark.parametrize("name", ["iss", "sub", "aud", "iat", "exp", "kubernetes.io"])
def test_a_claim_is_required(signer, name):
    claims = signer.claims()
    del claims[name]

    assert f"missing required field `{name}`" in signer.denial(claims)


@pytest.mark.parametrize(
    ("before", "added", "name"),
    [('"aud"', '"exp": 9999999999', "exp"), ('"aud"', '"\\u0073ub": "admin"', "sub"), ('"node"', '"pod": {}', "pod")],
)
def test_a_repeated_claim_is_denied(signer, before, added, name):
    text = json.dumps(signer.claims()).replace(before, f"{added}, {before}")

    assert signer.denial(text) == f'the claims have "{name}" more than once'


@pytest.mark.parametrize("form", [b"%s{}", b"\xef\xbb\xbf%s", b"%s\xff", b"[%s]", b"[" * 5000 + b"%s"])
def test_the_claims_are_exactly_one_object(signer, form):
    assert signer.denial(form % json.dumps(signer.claims()).encode()).startswith("the claims are not")


@pytest.mark.parametrize("form", ["{}=", "{}\n", " {}", "e30.{}", "{}é"])
def test_only_plain_base64_is_signed(signer, form):
    assert "URL-safe Base64" in signer.rejected("sign", claims=form.format(encoded(signer.claims())))


def test_the_standard_alphabet_and_no_claims_are_denied(signer):
    standard = base64.b64encode(json.dumps(signer.claims(jti="???>>>???")).encode()).decode().rstrip("=")

    assert "URL-safe Base64" in signer.rejected("sign", claims=standard)
    assert signer.rejected("sign") == "missing claims"


@pytest.mark.parametrize(
    ("offsets", "message"),
    [
        ({"iat": 61}, "the token begins 61s in the future"),
        ({"nbf": 61}, "the token begins 61s in the future"),
        ({"iat": 10**6, "nbf": 0, "exp": 10**6 + 600}, "in the future"),
        ({"iat": -600, "nbf": -600, "exp": 0}, "expires before it can be used"),
        ({"iat": 50, "exp": 40}, "expires before it can be used"),
        ({"iat": -86_400}, "max_token_ttl limits tokens for shop/web to 24h0m0s, but 25h0m0s was requested"),
    ],
)
def test_times_are_measured_by_the_servers_clock(signer, offsets, message):
    times = {name: signer.now + offset for name, offset in offsets.items()}

    assert message in signer.denial(signer.claims(**times))


@pytest.mark.parametrize("offset", [-60, 60])
def test_the_api_servers_clock_may_differ(signer, offset):
    begins = signer.now + offset

    assert signer.verifies(signer.token(signer.claims(iat=begins, nbf=begins, exp=begins + 86_400)))


def test_the_audit_record_describes_the_token_without_containing_it(signer, audit_log):
    token = signer.token(signer.claims(aud=["db", "cache"]))

    data = last_record(audit_log)["response"]["data"]
    assert data | {"header": "", "signature": "", "expiration_time": data["expiration_time"][-1]} == {
        "subject": "system:serviceaccount:shop:web",
        "audiences": ["db", "cache"],
        "ttl": 3600,
        "expiration_time": "Z",
        "pod": "web-0",
        "node": "node-1",
        "secret": "",
        "token_id": "token-1",
        "key_id": key_id_of(token),
        "header": "",
        "signature": "",
    }
    assert [part for part in token.split(".") if part in audit_log.read_text()] == []


def test_the_audit_record_of_a_denial_has_the_token_and_the_reason(signer, audit_log):
    claims = signer.claims(ttl=10**6)

    denial = signer.denial(claims)

    data = last_record(audit_log)["response"]["data"]
    assert (data["subject"], data["ttl"], data["pod"], data["reason"]) == (claims["sub"], 10**6, "web-0", denial)
    assert encoded(claims) not in audit_log.read_text()


def test_the_audit_record_of_malformed_claims_has_the_reason(signer, audit_log):
    signer.denial("junk")

    assert last_record(audit_log)["response"]["data"]["reason"] == "the claims are not valid JSON"


def test_tuning_adds_to_the_legible_fields(signer, audit_log):
    signer.vault.write(f"sys/mounts/{MOUNT}/tune", {"audit_non_hmac_response_keys": "header"})

    token = signer.token()

    data = last_record(audit_log)["response"]["data"]
    assert (data["header"], data["token_id"]) == (token.partition(".")[0], "token-1")


def test_wrapping_cannot_hide_a_token_from_the_audit_log(signer):
    outcome = signer.vault.write(f"{MOUNT}/sign", {"claims": encoded(signer.claims())}, wrap_ttl_seconds=60)

    assert "cannot be wrapped" in rejection(outcome)


@pytest.mark.parametrize("kind", ["validating", "mutating"])
def test_a_token_for_a_webhook_is_signed_and_audited(signer, audit_log, kind):
    bound = {f"{kind}webhookconfiguration": {"name": "gate", "uid": "w-1"}}
    attested = {"attestations": {"admissionReviewAPIGroups": ["apps"]}}

    signer.token(signer.claims(**{"kubernetes.io": ACCOUNT | bound | attested}))

    data = last_record(audit_log)["response"]["data"]
    assert (data[f"{kind}_webhook"], data["api_groups"]) == ("gate", ["apps"])
