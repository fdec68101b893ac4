"""What the TLS context of a client verifies."""

import ssl

import pytest

from conclave.formats.client_tls import Tls, TlsError, https_context, tls_context


@pytest.mark.parametrize("build", [tls_context, https_context])
def test_chain_and_name_are_verified_by_default(build):
    context = build(Tls())

    assert (context.verify_mode, context.check_hostname) == (ssl.CERT_REQUIRED, True)


def test_https_has_the_rules_of_python_for_chains_but_is_not_strict():
    assert https_context(Tls()).verify_flags == ssl.create_default_context().verify_flags & ~ssl.VERIFY_X509_STRICT


@pytest.mark.parametrize("tls", [Tls(authorities=""), Tls(checks_chain=False, authorities="x"), Tls(certificate="x")])
def test_a_text_without_certificates_is_rejected(tls):
    with pytest.raises(TlsError, match="cannot be read as PEM"):
        tls_context(tls)


@pytest.mark.parametrize("name", ["minimum_version", "maximum_version", "keylog_filename"])
def test_https_follows_the_settings_of_the_system(name, monkeypatch, tmp_path):
    monkeypatch.setenv("SSLKEYLOGFILE", str(tmp_path / "keys"))

    assert getattr(https_context(Tls()), name) == getattr(ssl.create_default_context(), name)
