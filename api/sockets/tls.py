"""A listener's TLS context, created from the configured files.

The files may have any common text encoding (`formats/pem.py`), and are read once. An error names the setting and the file.
A context never changes: after a certificate's renewal, the caller reads the files again and creates a new context. So if only
one file has been replaced yet, the new context fails, and connections keep using the old one.

Source: Vault's documentation of the listener; Go's names of cipher suites (crypto/tls).
"""

import ssl
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from msgspec import Struct
lazy from cryptography import x509
lazy from cryptography.hazmat.primitives import serialization

from conclave.formats.client_tls import verify_like_go
from conclave.formats.pem import as_file, certificates, private_key
from conclave.formats.text import read_file
lazy from conclave.api.sockets.client_certificates import RequestingContext

_VERSIONS: Final = {"tls12": ssl.TLSVersion.TLSv1_2, "tls13": ssl.TLSVersion.TLSv1_3}
_CIPHERS: Final = {
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA": "ECDHE-ECDSA-AES128-SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256": "ECDHE-ECDSA-AES128-SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256": "ECDHE-ECDSA-AES128-GCM-SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA": "ECDHE-ECDSA-AES256-SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384": "ECDHE-ECDSA-AES256-GCM-SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305": "ECDHE-ECDSA-CHACHA20-POLY1305",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-ECDSA-CHACHA20-POLY1305",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA": "ECDHE-RSA-AES128-SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256": "ECDHE-RSA-AES128-SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256": "ECDHE-RSA-AES128-GCM-SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA": "ECDHE-RSA-AES256-SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384": "ECDHE-RSA-AES256-GCM-SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305": "ECDHE-RSA-CHACHA20-POLY1305",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-RSA-CHACHA20-POLY1305",
    "TLS_RSA_WITH_AES_128_CBC_SHA": "AES128-SHA",
    "TLS_RSA_WITH_AES_128_GCM_SHA256": "AES128-GCM-SHA256",
    "TLS_RSA_WITH_AES_256_CBC_SHA": "AES256-SHA",
    "TLS_RSA_WITH_AES_256_GCM_SHA384": "AES256-GCM-SHA384",
}
"""OpenSSL's names for the cipher suites of TLS 1.2, by their names in Go and Vault."""
_TLS13_CIPHERS: Final = frozenset({"TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"})
_KEY_EXCHANGES: Final = {
    **{f"CurveP{bits}": f"P-{bits}" for bits in (256, 384, 521)},
    **{name: name for name in ("X25519", "X25519MLKEM768", "SecP256r1MLKEM768", "SecP384r1MLKEM1024", "MLKEM1024")},
}
"""OpenSSL's names for the groups of a key exchange, by their names in Go and OpenBao."""


class TlsSettings(Struct, frozen=True):
    """The TLS settings of a listener, with the names of the configuration."""

    cert_file: str
    key_file: str
    client_ca_file: str = ""
    require_and_verify_client_cert: bool = False
    disable_client_certs: bool = False
    min_version: str = "tls12"
    max_version: str = "tls13"
    cipher_suites: tuple[str, ...] = ()
    prefer_server_cipher_suites: bool = False
    key_exchange_preferences: tuple[str, ...] = ()


class TlsFiles(Struct, frozen=True):
    """The content of a listener's files, in a form that OpenSSL reads."""

    certificates: str
    key: str
    client_authorities: str


def read_files(settings: TlsSettings) -> TlsFiles:
    """Read the TLS files of a listener.

    Raises:
        TextError: a file cannot be read, or has the wrong content.
    """

    def read(parse: Callable[[bytes, str], str], setting: str, file: str) -> str:
        return parse(read_file(Path(file)), f"{setting} {file}")

    chain = read(certificates, "tls_cert_file", settings.cert_file)
    key = read(private_key, "tls_key_file", settings.key_file or settings.cert_file)  # One file may hold both.
    authorities = ""
    if settings.client_ca_file and not settings.disable_client_certs:
        authorities = read(certificates, "tls_client_ca_file", settings.client_ca_file)
    return TlsFiles(certificates=chain, key=key, client_authorities=authorities)


def new_context(
    settings: TlsSettings, files: TlsFiles, wants_certificates: Callable[[], bool] | None = None
) -> ssl.SSLContext:
    """Return a context for new connections.

    Args:
        files: the result of `read_files` for these settings.
        wants_certificates: tells for each connection whether an auth method reads client certificates. With it, the
            context can accept a certificate from an unknown CA, for the auth method to judge (`client_certificates.py`).

    Raises:
        ValueError: certificate and key do not match, or a setting is invalid.
    """
    if settings.disable_client_certs or wants_certificates is None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        _configure(context, settings, files)
        return context

    requesting = RequestingContext(ssl.PROTOCOL_TLS_SERVER)
    _configure(requesting, settings, files)
    requesting.prepare(files.certificates, files.key, files.client_authorities, _groups(settings), wants_certificates)
    return requesting


def _configure(context: ssl.SSLContext, settings: TlsSettings, files: TlsFiles) -> None:
    context.minimum_version = _VERSIONS[settings.min_version]
    context.maximum_version = _VERSIONS[settings.max_version]
    if settings.prefer_server_cipher_suites:
        context.options |= ssl.OP_CIPHER_SERVER_PREFERENCE
    if settings.cipher_suites:
        _choose_ciphers(context, settings.cipher_suites)
    if groups := _groups(settings):
        try:
            context.set_groups(groups)
        except ssl.SSLError as error:
            raise ValueError(f"tls_key_exchange_preferences: {ssl.OPENSSL_VERSION} lacks one of them") from error
    _load_pair(context, settings, files)
    verifies_clients = files.client_authorities or settings.require_and_verify_client_cert
    if settings.disable_client_certs or not verifies_clients:
        return
    if files.client_authorities:
        context.load_verify_locations(cadata=files.client_authorities)
    verify_like_go(context)
    context.verify_mode = ssl.CERT_REQUIRED if settings.require_and_verify_client_cert else ssl.CERT_OPTIONAL


def _choose_ciphers(context: ssl.SSLContext, names: Sequence[str]) -> None:
    """Allow only these cipher suites of TLS 1.2; all suites of TLS 1.3 are strong and always allowed."""
    unknown = [name for name in names if name not in _CIPHERS and name not in _TLS13_CIPHERS]
    if unknown:
        raise ValueError(f"tls_cipher_suites: {unknown[0]!r} is none of {', '.join(sorted(_CIPHERS))}")
    chosen = [_CIPHERS[name] for name in names if name in _CIPHERS]
    if chosen:
        context.set_ciphers(":".join(chosen))
    else:  # Only suites of TLS 1.3 are named, so TLS 1.2 has none left.
        context.minimum_version = ssl.TLSVersion.TLSv1_3


def _groups(settings: TlsSettings) -> str:
    """Return the allowed key exchanges as OpenSSL's list; empty if OpenSSL chooses."""
    names = dict.fromkeys(settings.key_exchange_preferences)
    if unknown := [name for name in names if name not in _KEY_EXCHANGES]:
        raise ValueError(f"tls_key_exchange_preferences: {unknown[0]!r} is none of {', '.join(_KEY_EXCHANGES)}")
    if names:
        for suite in settings.cipher_suites:
            # These suites send the secret under the server's RSA key, and use no group.
            if suite.startswith("TLS_RSA_"):
                raise ValueError(f"tls_cipher_suites: {suite} would bypass tls_key_exchange_preferences; remove it")
    return ":".join(_KEY_EXCHANGES[name] for name in names)


def _load_pair(context: ssl.SSLContext, settings: TlsSettings, files: TlsFiles) -> None:
    """Load certificate and key through temporary files, because OpenSSL only reads files."""
    try:
        with as_file(files.certificates) as certificate_file, as_file(files.key) as key_file:
            context.load_cert_chain(certificate_file, key_file)
    except ssl.SSLError as error:
        raise ValueError(_load_failure_message(error, settings, files)) from error


def _load_failure_message(error: ssl.SSLError, settings: TlsSettings, files: TlsFiles) -> str:
    reason = (error.reason or "unknown").lower().replace("_", " ")
    try:
        chain = x509.load_pem_x509_certificates(files.certificates.encode())
    except ValueError:
        return f"tls_cert_file {settings.cert_file}: this is not a valid certificate"
    if "mismatch" in reason:
        key = serialization.load_pem_private_key(files.key.encode(), None).public_key()
        if any(certificate.public_key() == key for certificate in chain):
            return f"tls_cert_file {settings.cert_file}: the certificate for this server's key must come first"
        return f"the key in tls_key_file {settings.key_file} does not belong to the certificate in {settings.cert_file}"
    if "small" in reason or "weak" in reason:
        return f"tls_cert_file {settings.cert_file}: OpenSSL considers it too weak: {reason}"
    return f"tls_key_file {settings.key_file}: this key cannot be used: {reason}"
