"""The TLS contexts of outgoing connections. `Tls` has the settings, and `tls_context` builds a context from them."""

import importlib
import os
import re
import ssl
import sys
from contextlib import ExitStack
from functools import cache
from pathlib import Path
from typing import Any, Final, NamedTuple

from conclave.formats import pem
from conclave.formats.text import TextError, read_file

NO_LOGIN_PROTOCOL: Final = "conclave-no-login"
"""A protocol name for ALPN. It means HTTP/1.1, on a connection whose client certificate must not be used for a login.

If the server chooses it, the certificate only serves to pass the listener, and reaches no auth method.
"""


class TlsError(ValueError):
    """A certificate or key cannot be used."""


class KeyPairError(TlsError):
    """The client's own certificate or key cannot be used; `reason` is OpenSSL's name for the cause."""

    def __init__(self, reason: str | None) -> None:
        super().__init__("the client certificate and its key cannot be read as PEM, or do not match")
        self.reason = reason


class Tls(NamedTuple):
    """How a connection is secured. Certificates and keys are PEM text, or files of the node.

    Attributes:
        checks_chain: whether the server's certificate must lead to one of the authorities.
        checks_name: whether it must then also name the server.
        authorities: None for those of the system. A text must be valid even if no chain is checked.
        certificate: of this client, with its chain.
        key: of that certificate; None if it is with the certificate.
        server_name: to send and expect instead of the host; empty: none is sent.
        version_min, version_max: None for those of the system.
        protocols: for ALPN.
    """

    checks_chain: bool = True
    checks_name: bool = True
    authorities: str | Path | None = None
    revocation_list: Path | None = None
    certificate: str | Path | None = None
    key: str | Path | None = None
    key_password: str = ""
    server_name: str | None = None
    version_min: ssl.TLSVersion | None = None
    version_max: ssl.TLSVersion | None = None
    protocols: tuple[str, ...] = ()

    def __repr__(self) -> str:
        return "Tls()"

    @property
    def has_files(self) -> bool:
        """Whether it names files of the node."""
        return any(isinstance(each, Path) for each in (self.authorities, self.revocation_list, self.certificate))


class _Context(ssl.SSLContext):
    """A context that replaces the server's name in each handshake, because the drivers have no argument for that."""

    server_name: str

    def wrap_bio(self, incoming: Any, outgoing: Any, *more: Any, **named: Any) -> ssl.SSLObject:
        named["server_hostname"] = self.server_name or None
        return super().wrap_bio(incoming, outgoing, *more, **named)


def tls_context(tls: Tls) -> ssl.SSLContext:
    """Return a context. It reads files, and the system's authorities take 50 ms, so call it in a thread.

    Raises:
        TlsError: a certificate or key cannot be used.
    """
    if tls.server_name is None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    else:
        context = _Context(ssl.PROTOCOL_TLS_CLIENT)
        context.server_name = tls.server_name
    # `verify_like_go` lets a chain end at an intermediate. But checking an intermediate for revocation needs the chain up
    # to its root.
    if tls.revocation_list is None:
        verify_like_go(context)
    context.check_hostname = tls.checks_chain and tls.checks_name
    context.minimum_version = tls.version_min or context.minimum_version
    context.maximum_version = tls.version_max or context.maximum_version
    if tls.protocols:
        context.set_alpn_protocols(tls.protocols)
    if tls.checks_chain or isinstance(tls.authorities, str):  # A text is loaded in any case, to validate it.
        _load_authorities(context, tls)
    if not tls.checks_chain:
        context.verify_mode = ssl.CERT_NONE
    if tls.certificate is not None:
        try:
            with ExitStack() as stack:
                key = None if tls.key is None else _file(tls.key, stack)
                context.load_cert_chain(_file(tls.certificate, stack), key, password=lambda: tls.key_password)
        except (OSError, ValueError) as error:
            raise KeyPairError(getattr(error, "reason", None)) from None
    return context


def https_context(tls: Tls) -> ssl.SSLContext:
    """Return a `tls_context` that treats SSLKEYLOGFILE as Python's HTTPS clients do."""
    context = tls_context(tls)
    if (key_log := os.environ.get("SSLKEYLOGFILE")) and not sys.flags.ignore_environment:
        context.keylog_filename = key_log
    return context


def verify_like_go(context: ssl.SSLContext) -> None:
    """Make a context accept the authorities that Go, and so Vault, accepts.

    A trusted authority may then be an intermediate instead of a root. It may also lack an extension that OpenSSL's strict
    mode requires, as many private authorities do.
    """
    context.verify_flags = (context.verify_flags | ssl.VERIFY_X509_PARTIAL_CHAIN) & ~ssl.VERIFY_X509_STRICT


@cache
def adapt_urllib3() -> None:
    """Apply `verify_like_go` to all connections of urllib3.

    The libraries of cloud providers use urllib3, and take no context. So this replaces the function with which urllib3
    starts TLS. `cache` makes that happen only once.
    """
    connection: Any = importlib.import_module("urllib3.connection")
    original = getattr(connection, "ssl_wrap_socket", None)
    if original is None:  # The name is private. Without it, urllib3 only checks more strictly.
        return

    def wrap(*more: Any, **named: Any) -> Any:
        if isinstance(context := named.get("ssl_context"), ssl.SSLContext):
            verify_like_go(context)
        return original(*more, **named)

    connection.ssl_wrap_socket = wrap


def cause_of(error: OSError) -> str:
    """Return the words of a failed handshake, without OpenSSL's code and the place in Python's source."""
    return re.sub(r"^\[.*?\] | \(_ssl\.c:\d+\)|_ssl\.c:\d+: ", "", str(error))


def _file(content: str | Path, stack: ExitStack) -> str | Path:
    # `load_cert_chain` takes only paths. So PEM text gets a file, which lasts until `stack` closes.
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
    except OSError, ValueError:
        raise TlsError("the authorities' certificates or their revocation list cannot be read as PEM") from None
