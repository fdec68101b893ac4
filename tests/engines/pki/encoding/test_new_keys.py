"""Batches of keys for bursts of `issue`."""

from base64 import b64decode

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_der_private_key, load_pem_private_key

from conclave.engines.pki.encoding.algorithms import KeyKind
from conclave.engines.pki.encoding.new_keys import BATCH_KEYS_MAX, SPARE_NS_MAX, KeySpec, SpareKeys
from tests.engines.pki.world import parsed

P256 = KeySpec(KeyKind("ec", 256), "pem", "")


@pytest.fixture
def generated(monkeypatch):
    """All generated private keys."""
    keys, generate = [], KeyKind.generate

    def recorded(kind):
        keys.append(generate(kind))
        return keys[-1]

    monkeypatch.setattr(KeyKind, "generate", recorded)
    return keys


def test_requests_with_pauses_generate_one_key_each(generated):
    spare = SpareKeys()

    taken = [spare.take(P256, number * (SPARE_NS_MAX + 1)).public for number in range(5)]

    assert taken == [key.public_key() for key in generated]


def test_a_burst_leaves_less_than_one_batch_unused(generated):
    spare = SpareKeys()

    taken = {spare.take(P256, 0).private_text for _ in range(200)}

    assert len(taken) == 200 < len(generated) < 200 + BATCH_KEYS_MAX


def test_an_old_spare_key_is_never_handed_out(generated):
    spare = SpareKeys()
    for _ in range(2 * BATCH_KEYS_MAX):
        spare.take(P256, 0)
    old = [key.public_key() for key in generated]

    later = [spare.take(P256, SPARE_NS_MAX + 1).public for _ in range(2 * BATCH_KEYS_MAX)]

    assert not any(key in old for key in later)


def test_each_certificate_of_a_mixed_burst_has_its_own_key_in_the_requested_form(pki):
    pki.write("roles/mixed", allow_any_name=True, key_type="any", ttl="1h")
    texts = set()
    for key_type, layout, label in [("ec", "", "EC "), ("ec", "pkcs8", ""), ("ed25519", "", "")] * 10:
        issued = pki.issue("issue/mixed", key_type=key_type, private_key_format=layout)
        der = pki.issue("issue/mixed", key_type=key_type, format="der")
        public = load_pem_private_key(issued["private_key"].encode(), None).public_key()
        identifier = parsed(issued).extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value

        assert issued["private_key"].startswith(f"-----BEGIN {label}PRIVATE KEY-----")
        assert issued["private_key_type"] == key_type
        assert parsed(issued).public_key() == public
        assert identifier == x509.SubjectKeyIdentifier.from_public_key(public)
        assert (
            load_der_private_key(b64decode(der["private_key"]), None).public_key()
            == x509.load_der_x509_certificate(b64decode(der["certificate"])).public_key()
        )
        texts |= {issued["private_key"], der["private_key"]}
    assert len(texts) == 60
