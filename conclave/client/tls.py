"""TLS of the command line's client: trusted authorities, and the client's certificate."""

import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Protocol

from conclave.client.errors import ServerError
from conclave.formats.pem import certificates, private_key
from conclave.formats.text import TextError, read_file


class TlsSettings(Protocol):
    """The TLS part of the client's settings."""

    @property
    def ca_cert(self) -> str:
        """A file of certificates."""

    @property
    def ca_cert_text(self) -> str:
        """The same, as PEM text."""

    @property
    def ca_path(self) -> str:
        """A directory of such files."""

    @property
    def client_cert(self) -> str:
        """A file with the client's certificate."""

    @property
    def client_key(self) -> str:
        """A file with its private key."""

    @property
    def is_tls_checked(self) -> bool:
        """Whether to verify the server's certificate."""


def tls_context(settings: TlsSettings) -> ssl.SSLContext:
    """Build a context for TLS 1.2 or newer that trusts the given authorities, or the system's if none are given.

    Raises:
        ServerError: a file of certificates or keys cannot be used.
    """
    try:
        context = ssl.create_default_context(cadata=_authorities(settings) or None)
        if settings.client_cert or settings.client_key:
            _show_certificate(context, settings)
    except (TextError, OSError) as error:
        raise ServerError(f"failed to configure TLS: {error}") from error
    # Strict by default from Python 3.13 on: private authorities whose certificates lack a key usage would be rejected.
    context.verify_flags &= ~getattr(ssl, "VERIFY_X509_STRICT", 0)
    if not settings.is_tls_checked:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


def _authorities(settings: TlsSettings) -> str:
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


def _show_certificate(context: ssl.SSLContext, settings: TlsSettings) -> None:
    key = settings.client_key or settings.client_cert
    certificates(read_file(Path(settings.client_cert)), f"-client-cert {settings.client_cert}")
    private_key(read_file(Path(key)), f"-client-key {key}")  # OpenSSL would prompt for a pass phrase
    try:
        context.load_cert_chain(settings.client_cert, key)
    except ssl.SSLError as error:
        cause = "the key belongs to another certificate" if error.reason == "KEY_VALUES_MISMATCH" else f"{error.reason}"
        raise TextError(f"-client-cert {settings.client_cert}, -client-key {key}", cause) from error
