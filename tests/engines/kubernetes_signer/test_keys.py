"""A key is published before it signs, and until its last token has expired."""

import hashlib

import jwt
import pytest

from conclave.engines.kubernetes_signer.keyring import KEYRING, RETIRED_MAX
from conclave.formats import pem
from conclave.sdk.key_pairs import url_base64
from tests.clients import client, rejection
from tests.engines.kubernetes_signer.signer import ISSUER, MOUNT, Signer, encoded, key_id_of

DAY = 86_400


def stored_keys(signer):
    view = signer.vault.fake.view()
    return view.mount_storage(view.router.locate(MOUNT).mount.uuid).get(KEYRING)


@pytest.mark.parametrize("algorithm", ["ES256", "ES384", "ES512", "RS256"])
def test_the_first_key_signs_at_once_in_the_form_that_kubernetes_needs(algorithm):
    with client() as vault:
        signer = Signer(vault, algorithm=algorithm)

        token = signer.token()

        (key,) = signer.published()
        assert key["key_id"] == url_base64(hashlib.sha256(pem.der_of(key["public_key"])).digest())
        assert (key["state"], key["exclude_from_oidc_discovery"]) == ("signing", False)
        assert jwt.get_unverified_header(token) == {"alg": algorithm, "kid": key["key_id"], "typ": "JWT"}
        assert signer.verifies(token)


def test_the_defaults(signer):
    assert signer.read("config") == {
        "issuer": ISSUER,
        "algorithm": "ES256",
        "max_token_ttl": DAY,
        "rotation_period": 30 * DAY,
        "publish_period": 300,
    }
    assert signer.read("keys") | {"keys": None} == {"keys": None, "max_token_ttl": DAY, "refresh_hint": 10}


@pytest.mark.parametrize(("period", "hint"), [(0, 1), (20, 5), (DAY, 10)])
def test_verifiers_read_the_keys_several_times_before_a_new_one_signs(signer, period, hint):
    signer.write("config", publish_period=period)

    assert signer.read("keys")["refresh_hint"] == hint


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"issuer": " "}, "missing issuer"),
        ({"issuer": "a\nb"}, "one line"),
        ({"algorithm": "EdDSA"}, "algorithm"),
        ({"max_token_ttl": "9m"}, "at least 10m"),
        ({"max_token_ttl": 10**12}, "max_token_ttl"),
        ({"rotation_period": "5m"}, "longer than publish_period"),
        ({"publish_period": -1}, "publish_period"),
    ],
)
def test_invalid_settings_change_nothing(signer, fields, message):
    before = signer.read("config")

    assert message in signer.rejected("config", **fields)
    assert signer.read("config") == before


def test_a_mount_without_settings_says_what_is_missing():
    with client() as vault:
        vault.write("sys/mounts/other", {"type": "kubernetes-signer"})

        assert rejection(vault.read("other/config")) == "NotFound"
        assert "write its `config`" in rejection(vault.read("other/keys"))
        assert "write its `config`" in rejection(vault.write("other/rotate"))
        assert "missing issuer" in rejection(vault.write("other/config", {"algorithm": "ES384"}))


def test_a_new_algorithm_applies_to_the_next_key(signer):
    before = signer.published()

    signer.write("config", algorithm="ES384")

    assert signer.published() == before
    assert signer.write("rotate").data["algorithm"] == "ES384"


def test_a_new_key_signs_after_its_publication_even_without_the_leaders_task(signer):
    (old,) = signer.states()

    new = signer.write("rotate").data["key_id"]

    signer.vault.fake.clock.advance(299)
    assert signer.states() == {old: "signing", new: "pending"}
    assert key_id_of(signer.token()) == old
    signer.vault.fake.clock.advance(2)
    assert signer.states() == {old: "retired", new: "signing"}
    assert key_id_of(signer.token()) == new


def test_a_repeated_rotation_keeps_the_pending_key(signer):
    first, second = signer.write("rotate"), signer.write("rotate")

    assert first.data == second.data
    assert "already published" in second.warnings[0]


def test_the_plugins_responses_have_only_public_fields(signer):
    signer.write("rotate")
    public = {"key_id", "algorithm", "public_key", "state", "exclude_from_oidc_discovery"}
    times = {"creation_time", "activation_time", "expiration_time"}
    claimed = {"subject", "audiences", "ttl", "expiration_time", "pod", "node", "secret", "token_id"}

    listed, signed = signer.read("keys"), signer.write("sign", claims=encoded(signer.claims())).data

    assert set(listed) == {"keys", "max_token_ttl", "refresh_hint"}
    assert [set(key) for key in listed["keys"]] == [public | times] * 2
    assert set(signed) - claimed == {"header", "signature", "key_id"}
    assert "PRIVATE" not in repr((listed, signed))


def test_the_private_part_of_a_retired_key_is_erased(signer):
    signer.write("rotate")
    assert stored_keys(signer).count(b"P-256") == 2

    signer.vault.pass_time(301)

    assert stored_keys(signer).count(b"P-256") == 1


@pytest.mark.parametrize("later_ttl", ["10m", "24h", "240h"])
def test_a_retired_key_stays_as_long_as_its_last_token(signer, later_ttl):
    signer.write("rotate")
    signer.vault.pass_time(299)
    last = signer.token(signer.claims(iat=signer.now + 60, exp=signer.now + 60 + DAY))
    signer.vault.fake.clock.advance(2)

    signer.write("config", max_token_ttl=later_ttl)

    signer.vault.pass_time(DAY + 118)  # Kubernetes accepts a token for a minute after its expiry.
    assert signer.verifies(last)
    signer.vault.pass_time(2)
    assert not signer.verifies(last)
    assert key_id_of(last).encode() not in stored_keys(signer)


def test_a_key_outlives_the_tokens_from_before_a_lower_maximum(signer):
    token = signer.token(signer.claims(ttl=DAY))

    lowered = signer.write("config", max_token_ttl="10m")
    signer.write("config", publish_period=0)
    signer.write("rotate")

    assert "restart" in lowered.warnings[0]
    signer.vault.pass_time(DAY)
    assert signer.states()[key_id_of(token)] == "retired"


def test_keys_rotate_on_the_schedule(signer):
    signer.write("config", rotation_period="1h")
    signers = []

    for _ in range(3):
        signers.append(key_id_of(signer.token()))
        signer.vault.pass_time(3290)
        assert "pending" not in signer.states().values()
        signer.vault.pass_time(10)
        signer.wait_for(lambda: "pending" in signer.states().values())
        assert key_id_of(signer.token()) == signers[-1]
        signer.vault.pass_time(300)

    assert [signer.states()[each] for each in dict.fromkeys(signers)] == ["retired"] * 3


def test_a_key_that_is_late_is_still_published_before_it_signs(signer):
    (old,) = signer.states()

    signer.vault.pass_time(100 * DAY)
    signer.wait_for(lambda: len(signer.published()) == 2)

    assert key_id_of(signer.token()) == old


def test_without_a_period_the_key_stays(signer):
    before = signer.published()

    signer.write("config", rotation_period=0)
    signer.vault.pass_time(400 * DAY)

    assert signer.published() == before


def test_an_emergency_rotation_leaves_only_the_new_key(signer):
    signer.write("external-keys/old", public_key=signer.published()[0]["public_key"])
    signer.write("rotate")
    signer.vault.pass_time(301)
    signer.write("rotate")
    before = signer.states()

    new = signer.write("rotate", emergency=True).data["key_id"]

    assert new not in before
    assert signer.states() == {new: "signing"}
    assert key_id_of(signer.token()) == new
    assert rejection(signer.vault.list(f"{MOUNT}/external-keys")) == "NotFound"


def test_rotations_wait_at_the_limit_of_retired_keys(signer):
    signer.write("config", publish_period=0)
    for _ in range(RETIRED_MAX):
        signer.write("rotate")
    before = signer.states()

    assert "retired keys are still published" in signer.rejected("rotate")
    assert "rotations will be late" in signer.write("config", rotation_period="1m").warnings[0]
    signer.vault.pass_time(3600)
    assert signer.states() == before
    signer.vault.pass_time(DAY)
    signer.wait_for(lambda: signer.states().keys() - before.keys())
