"""What the TLS context of a client verifies."""

import importlib
import ssl
from datetime import UTC, datetime

import pytest

from conclave.formats.client_tls import Tls, TlsError, adapt_urllib3, https_context, tls_context
from tests.api.sockets.test_client_certificates import Pair
from tests.support.certificates import HOUR
from tests.support.intermediates import ISSUER, ROOT, SIBLING, server_context


@pytest.mark.parametrize("build", [tls_context, https_context])
def test_chain_and_name_are_verified_by_default(build):
    context = build(Tls())

    assert (context.verify_mode, context.check_hostname) == (ssl.CERT_REQUIRED, True)


@pytest.mark.parametrize("build", [tls_context, https_context])
def test_an_intermediate_is_trusted_without_its_siblings(build, tmp_path):
    Pair(server_context(tmp_path), build(Tls(authorities=ISSUER.pem)))
    with pytest.raises(ssl.SSLCertVerificationError):
        Pair(server_context(tmp_path), build(Tls(authorities=SIBLING.pem)))


def test_a_revocation_list_applies_to_a_trusted_intermediate(tmp_path):
    file, issued = tmp_path / "lists", datetime.now(UTC) - HOUR / 2
    tls = Tls(authorities=ROOT.pem + ISSUER.pem, revocation_list=file)

    file.write_bytes(ISSUER.revocation_list(issued=issued) + ROOT.revocation_list(issued=issued))
    Pair(server_context(tmp_path), tls_context(tls))
    file.write_bytes(ISSUER.revocation_list(issued=issued) + ROOT.revocation_list(ISSUER, issued=issued))
    with pytest.raises(ssl.SSLCertVerificationError, match="revoked"):
        Pair(server_context(tmp_path), tls_context(tls))


@pytest.mark.parametrize("tls", [Tls(authorities=""), Tls(checks_chain=False, authorities="x"), Tls(certificate="x")])
def test_a_text_without_certificates_is_rejected(tls):
    with pytest.raises(TlsError, match="cannot be read as PEM"):
        tls_context(tls)


@pytest.mark.parametrize("name", ["minimum_version", "maximum_version", "keylog_filename"])
def test_https_follows_the_settings_of_the_system(name, monkeypatch, tmp_path):
    monkeypatch.setenv("SSLKEYLOGFILE", str(tmp_path / "keys"))

    assert getattr(https_context(Tls()), name) == getattr(ssl.create_default_context(), name)


def test_a_urllib3_without_the_replaced_function_stays_as_it_is(monkeypatch):
    monkeypatch.delattr("urllib3.connection.ssl_wrap_socket")

    adapt_urllib3.__wrapped__()

    assert not hasattr(importlib.import_module("urllib3.connection"), "ssl_wrap_socket")
