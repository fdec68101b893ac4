"""The TLS contexts of connections to SQL databases, from PEM text or files."""

import ssl
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from msgspec import Struct

from conclave.formats import pem
from conclave.formats.text import TextError, read_file


class TlsError(Exception):
    """A certificate or key cannot be used."""


class Tls(Struct, frozen=True, kw_only=True):
    """How a connection is secured. Certificates and keys are PEM text, or files of the node.

    Attributes:
        checks_chain: whether the server's certificate must lead to one of the authorities.
        checks_name: whether it must also name the server.
        authorities: None for those of the system.
        certificate: of this client, with its chain.
        key: of that certificate; None if it is with the certificate.
        server_name: to send and expect instead of the host; empty: none is sent.
        protocols: for ALPN.
    """

    checks_chain: bool
    checks_name: bool
    authorities: str | Path | None = None
    revocation_list: Path | None = None
    certificate: str | Path | None = None
    key: str | Path | None = None
    key_password: str = ""
    server_name: str | None = None
    version_min: ssl.TLSVersion = ssl.TLSVersion.TLSv1_2
    version_max: ssl.TLSVersion = ssl.TLSVersion.MAXIMUM_SUPPORTED
    protocols: tuple[str, ...] = ()

    def __repr__(self) -> str:
        return "Tls()"

    @property
    def has_files(self) -> bool:
        """Whether it names files of the node."""
        return any(isinstance(each, Path) for each in (self.authorities, self.revocation_list, self.certificate))


class _Context(ssl.SSLContext):
    """A context that can replace the server's name, for which the drivers have no argument."""

    server_name: str | None = None

    def wrap_bio(self, incoming: Any, outgoing: Any, *more: Any, **named: Any) -> ssl.SSLObject:
        if self.server_name is not None:
            named["server_hostname"] = self.server_name or None
        return super().wrap_bio(incoming, outgoing, *more, **named)


def tls_context(tls: Tls) -> ssl.SSLContext:
    """Return a context. It reads files, and the system's authorities take 50 ms, so call it in a thread.

    Raises:
        TlsError: a certificate or key cannot be used.
    """
    context = _Context(
        ssl.PROTOCOL_TLS_CLIENT
    )  # without VERIFY_X509_STRICT: many private authorities lack an extension
    context.server_name, context.check_hostname = tls.server_name, tls.checks_name
    context.minimum_version, context.maximum_version = tls.version_min, tls.version_max
    if tls.protocols:
        context.set_alpn_protocols(tls.protocols)
    if tls.checks_chain:
        _load_authorities(context, tls)
    else:
        context.verify_mode = ssl.CERT_NONE
    if tls.certificate is not None:
        try:
            with ExitStack() as stack:
                key = None if tls.key is None else _file(tls.key, stack)
                context.load_cert_chain(_file(tls.certificate, stack), key, lambda: tls.key_password)
        except (OSError, ValueError):
            raise TlsError("the client certificate and its key cannot be read as PEM, or do not match") from None
    return context


def _file(content: str | Path, stack: ExitStack) -> str | Path:
    return stack.enter_context(pem.as_file(content)) if isinstance(content, str) else content


def _load_authorities(context: ssl.SSLContext, tls: Tls) -> None:
    try:
        if tls.authorities is None:
            context.load_default_certs()
        elif isinstance(tls.authorities, Path):
            context.load_verify_locations(cadata=pem.certificates(read_file(tls.authorities), str(tls.authorities)))
        else:
            context.load_verify_locations(cadata=tls.authorities)
        if tls.revocation_list is not None:
            context.load_verify_locations(cafile=tls.revocation_list)
            context.verify_flags |= ssl.VERIFY_CRL_CHECK_CHAIN
    except TextError as error:
        raise TlsError(str(error)) from None
    except (OSError, ValueError):
        raise TlsError("the authorities' certificates or their revocation list cannot be read as PEM") from None
