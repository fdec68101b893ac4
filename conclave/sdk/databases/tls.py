"""The TLS fields of connections to SQL databases."""

import ssl
from typing import Any

from conclave.sdk import InvalidRequest
from conclave.sdk.formats import TextError, Tls, client_tls, pem


def tls_context(tls: Tls) -> ssl.SSLContext:
    """Return a context. It reads files, so call it in a thread.

    Raises:
        InvalidRequest: a certificate or key cannot be used.
    """
    try:
        return client_tls.tls_context(tls)
    except client_tls.TlsError as error:
        raise InvalidRequest(str(error)) from None


def certificates_of(details: dict[str, Any], name: str) -> str | None:
    """Return the certificates in a field of a connection; None if it is empty.

    Raises:
        InvalidRequest: it has none.
    """
    try:
        return pem.certificates(str(details[name]).encode(), name) if details.get(name) else None
    except TextError as error:
        raise InvalidRequest(str(error)) from None


def key_of(details: dict[str, Any], name: str) -> str | None:
    """Return the private key in a field of a connection, like `certificates_of`."""
    try:
        return pem.private_key(str(details[name]).encode(), name) if details.get(name) else None
    except TextError as error:
        raise InvalidRequest(str(error)) from None
