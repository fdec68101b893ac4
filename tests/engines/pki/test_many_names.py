"""The alternative names of a certificate, and their number."""

import pytest
from cryptography import x509

from tests.clients import client, rejection
from tests.support.fakes import data_of


@pytest.fixture
def vault():
    with client() as vault:
        vault.write("sys/mounts/pki", {"type": "pki"})
        data_of(vault.write("pki/root/generate/internal", {"common_name": "Root", "key_type": "ec", "ttl": "48h"}))
        role = {"allowed_domains": ["*.example.com"], "allow_glob_domains": True, "key_type": "ec", "ttl": "1h"}
        vault.write("pki/roles/web", role | {"allowed_uri_sans": ["*"]})
        yield vault


def hosts(count):
    return [f"host-{number}.example.com" for number in range(count)]


@pytest.mark.parametrize("count", [300, 1000])
def test_a_certificate_has_up_to_a_thousand_names(vault, count):
    fields = {"common_name": hosts(1)[0], "alt_names": ",".join(hosts(count))}

    issued = data_of(vault.write("pki/issue/web", fields))

    certificate = x509.load_pem_x509_certificate(issued["certificate"].encode())
    assert len(certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value) == count
    assert data_of(vault.write("pki/revoke", {"certificate": issued["certificate"]}))["revocation_time"]


@pytest.mark.parametrize(
    ("fields", "limit"),
    [
        ({"alt_names": hosts(1001)}, "1000 alternative names"),
        ({"alt_names": ",".join(hosts(1001))}, "1000 alternative names"),
        ({"alt_names": hosts(1000), "ip_sans": "10.0.0.1"}, "1000 alternative names"),
        ({"uri_sans": [f"a://{each}/{'x' * 900}" for each in hosts(300)]}, "262144 characters together"),
    ],
)
def test_a_rejection_names_the_limit(vault, fields, limit):
    assert f"at most {limit}" in rejection(vault.write("pki/issue/web", {"common_name": hosts(1)[0], **fields}))


@pytest.mark.parametrize(
    ("name", "emails"),
    [
        ("Help Desk (help@example.org)", []),
        ("José <jose@example.org>", []),
        pytest.param("(" * 1000 + "@example.org", [], id="nested"),
        ("help@example.org", ["help@example.org"]),
    ],
)
def test_a_common_name_that_only_mentions_an_address_is_no_alternative_name(vault, name, emails):
    vault.write("pki/roles/any", {"allow_any_name": True, "enforce_hostnames": False, "key_type": "ec", "ttl": "1h"})

    issued = data_of(vault.write("pki/issue/any", {"common_name": name, "alt_names": "example.org"}))

    certificate = x509.load_pem_x509_certificate(issued["certificate"].encode())
    alternatives = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert alternatives.get_values_for_type(x509.RFC822Name) == emails
    assert "not allowed" in rejection(vault.write("pki/issue/web", {"common_name": name}))
