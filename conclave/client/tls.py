"""The client's TLS: trusted authorities, and the client's certificate."""

import ssl
from collections.abc import Iterator
from pathlib import Path

from conclave.client.errors import ServerError
from conclave.client.settings import Settings
from conclave.formats.pem import certificates, private_key
from conclave.formats.text import TextError, read_file


def tls_context(settings: Settings) -> ssl.SSLContext:
    """Build a context for TLS 1.2 or newer that trusts the given authorities, or the system's if none are given.

    Raises:
        ServerError: a file of certificates or keys cannot be used.
    """
    try:
        context = trusting(authorities(settings))
        if settings.client_cert or settings.client_key:
            _load_certificate(context, settings)
    except (TextError, OSError) as error:
        raise ServerError(f"failed to configure TLS: {error}") from error
    if not settings.is_tls_checked:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


def trusting(authorities_pem: str) -> ssl.SSLContext:
    """Build a context that trusts these certificates, or the system's if the string is empty."""
    context = ssl.create_default_context(cadata=authorities_pem or None)
    # Strict by default from Python 3.13 on: private authorities whose certificates lack a key usage would be rejected.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def authorities(settings: Settings) -> str:
    """Return the certificates of the first configured source, in the order of Vault's client: file, text, directory."""
    if settings.ca_cert:
        return certificates(read_file(Path(settings.ca_cert)), f"-ca-cert {settings.ca_cert}")
    if settings.ca_cert_text:
        return certificates(settings.ca_cert_text.encode(), "VAULT_CACERT_BYTES")
    if not settings.ca_path:
        return ""
    found = "".join(_certificates_below(Path(settings.ca_path)))
    if not found:
        raise TextError(f"-ca-path {settings.ca_path}", "no file in this directory contains a PEM certificate")
    return found


def _certificates_below(directory: Path) -> Iterator[str]:
    """Yield the certificates of each file; directories of authorities may contain other files, too."""
    for file in sorted(directory.iterdir()):
        if file.is_file():
            try:
                yield certificates(read_file(file), str(file))
            except TextError:
                continue


def _load_certificate(context: ssl.SSLContext, settings: Settings) -> None:
    key = settings.client_key or settings.client_cert
    certificates(read_file(Path(settings.client_cert)), f"-client-cert {settings.client_cert}")
    private_key(read_file(Path(key)), f"-client-key {key}")  # OpenSSL would prompt for a pass phrase
    try:
        context.load_cert_chain(settings.client_cert, key)
    except ssl.SSLError as error:
        cause = "the key belongs to another certificate" if error.reason == "KEY_VALUES_MISMATCH" else f"{error.reason}"
        raise TextError(f"-client-cert {settings.client_cert}, -client-key {key}", cause) from error
