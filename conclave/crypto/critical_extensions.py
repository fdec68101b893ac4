"""Critical extensions of certificates that nothing here understands, and TLS that accepts some of them by their OIDs.

A certificate with such an extension must be rejected. A caller may want to accept certain ones, but OpenSSL can only reject
all of them or ignore all of them. So `tolerate` turns OpenSSL's check off, and makes its own at the end of each handshake,
before anything is sent. That check rejects the unknown critical extensions whose OIDs the caller has not listed.

Source: RFC 5280, section 4.2.
"""

import ssl
from collections.abc import Collection
from typing import Any, Final

from cryptography import x509
from cryptography.x509.oid import ExtensionOID

from conclave.formats.x509.reader import Certificate

_UNDERSTOOD: Final = frozenset(
    {
        ExtensionOID.BASIC_CONSTRAINTS,
        ExtensionOID.CERTIFICATE_POLICIES,
        ExtensionOID.CRL_DISTRIBUTION_POINTS,
        ExtensionOID.EXTENDED_KEY_USAGE,
        ExtensionOID.INHIBIT_ANY_POLICY,
        ExtensionOID.KEY_USAGE,
        ExtensionOID.NAME_CONSTRAINTS,
        ExtensionOID.POLICY_CONSTRAINTS,
        ExtensionOID.POLICY_MAPPINGS,
        ExtensionOID.SUBJECT_ALTERNATIVE_NAME,
    }
)
_IGNORE_CRITICAL: Final = 0x10
"""OpenSSL's X509_V_FLAG_IGNORE_CRITICAL, for which `ssl` has no name."""


def unknown_critical(extensions: x509.Extensions) -> set[str]:
    """Return the dotted OIDs of the critical extensions that the validation of a path does not understand."""
    return {each.oid.dotted_string for each in extensions if each.critical and each.oid not in _UNDERSTOOD}


def tolerate(context: ssl.SSLContext, oids: Collection[str]) -> None:
    """Let a client's context accept servers whose chain has critical extensions with these dotted OIDs."""

    class Checked:
        def do_handshake(self: Any, *more: Any) -> None:
            super().do_handshake(*more)  # type: ignore[misc]  # a method of the other base class
            _check(self.get_verified_chain(), oids)

    # A context creates an `SSLObject` for asyncio, and an `SSLSocket` for a blocking socket. Both get the check.
    context.sslobject_class = type("CheckedObject", (Checked, ssl.SSLObject), {})
    context.sslsocket_class = type("CheckedSocket", (Checked, ssl.SSLSocket), {})
    context.verify_flags |= _IGNORE_CRITICAL


def _check(chain: list[bytes], tolerated: Collection[str]) -> None:
    try:
        certificates = [Certificate(der) for der in chain]
        found = {oid for each in certificates for oid in unknown_critical(each.extensions)}
    except ValueError:
        raise _untrusted("its extensions cannot be read") from None
    unknown = sorted(found.difference(tolerated))
    if unknown:
        raise _untrusted(f"unhandled critical extension {unknown[0]}")


def _untrusted(reason: str) -> ssl.SSLCertVerificationError:
    error = ssl.SSLCertVerificationError(ssl.SSL_ERROR_SSL, reason)
    error.verify_message = reason
    return error
