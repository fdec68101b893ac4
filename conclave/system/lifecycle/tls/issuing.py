"""Decides when a node needs a new TLS certificate for its listeners, and issues it. Pure but for new keys.

With `tls_managed`, each node signs its own certificate with the cluster's CA. Start with `renewed`. There, `present` is the
certificate that the node has now, and `own_names` are its host names and IP addresses.

A node that does not know the cluster's CA, for example before its first unsealing, still needs a certificate. So it creates
a *temporary* CA, which only its own machine trusts. `record` is the cluster's CA, or None on such a node. A CA's name tells
whether it is a cluster's, a temporary one, or the operator's own.
"""

import contextlib
import os
from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from conclave.crypto.server_certificates import SKEW, Ca, key_pem, new_key
from conclave.system.lifecycle.tls.records import ListenerCa

CA_LIFETIME: Final = timedelta(days=20 * 365)
LIFETIME: Final = timedelta(days=90)
RENEWAL_AGE: Final = timedelta(days=30)
LAST_MOMENT: Final = timedelta(minutes=5)
"""A node that cannot renew keeps its certificate until this much is left."""
_CLUSTER_CA: Final = "Conclave listener CA"
_TEMPORARY_CA: Final = "Conclave temporary CA"


class Issued(NamedTuple):
    """A node's certificate, with that of its CA, and its key in PEM."""

    certificate: x509.Certificate
    ca: x509.Certificate
    key: str

    @property
    def names(self) -> list[str]:
        with contextlib.suppress(x509.ExtensionNotFound):
            found = self.certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)
            return [str(name.value) for name in found.value]
        return []

    @property
    def time(self) -> datetime:
        """When it was issued, if it has the usual lifetime; otherwise earlier."""
        return self.certificate.not_valid_after_utc - LIFETIME


def new_ca(now: datetime) -> Ca:
    """Return a CA for a cluster. Its name is unique, because some clients look CAs up only by name."""
    return Ca.generate(f"{_CLUSTER_CA} {os.urandom(4).hex()}", now, CA_LIFETIME)


def renewed(present: Issued | None, record: ListenerCa | None, own_names: Sequence[str], now: datetime) -> Issued:
    """Return the certificate that a node should serve: the present one, or a new one."""
    if record is None:
        if present and _can_wait(present, own_names, now):
            return present
        ca = Ca.generate(f"{_TEMPORARY_CA} {os.urandom(4).hex()}", now, CA_LIFETIME)
        return _issue(ca, [*own_names, *(present.names if present else ())], present, now)
    names = [name.partition("%")[0] for name in (*own_names, *record.names)]  # A certificate has no IPv6 zones.
    is_same = present and present.ca == parse(record.active.certificate)[0] and set(present.names) == set(names)
    if present and is_same and not _is_due(present, now):
        return present
    return _issue(record.active, names, present, now)


def _is_due(present: Issued, now: datetime) -> bool:
    """Tell whether a certificate is old enough for renewal, or was issued while this node's clock was ahead."""
    # A time from before the CA existed means that this node's clock was reset. A certificate from that time would look
    # expired to clients.
    if now < present.ca.not_valid_before_utc:
        return False
    is_from_future = now < present.time - SKEW
    return is_from_future or now >= present.time + RENEWAL_AGE


def _can_wait(present: Issued, own_names: Sequence[str], now: datetime) -> bool:
    """Tell whether a certificate is at least as good as a new temporary one."""
    if now + LAST_MOMENT >= present.certificate.not_valid_after_utc:
        return False
    # The CA is valid, but the certificate is not valid yet: it was issued while the clock was ahead, which is corrected now.
    if present.ca.not_valid_before_utc <= now < present.certificate.not_valid_before_utc:
        return False
    if is_temporary(present.ca):
        return present.ca.not_valid_before_utc <= now and set(own_names) <= set(present.names)
    # Other machines trust this certificate, unlike a temporary one. So it stays while it has any of the node's names.
    return not set(own_names).isdisjoint(present.names)


def _issue(ca: Ca, names: Sequence[str], present: Issued | None, now: datetime) -> Issued:
    """Issue a certificate that ends `LIFETIME` from now, and starts early enough even if this node's clock is wrong."""
    # The clock may have jumped ahead. Clients would then reject a certificate that starts `now` as not valid yet. So the new
    # one starts when its predecessor was issued. But a predecessor that is at most a day old may have been issued after the
    # jump, too. Then the new one takes over the predecessor's start instead.
    #
    # For example, a node has a certificate from 1 March, and restarts with a clock that says 1 December. While sealed, it
    # issues a temporary certificate that starts on 1 March. Minutes later, it is unsealed, and replaces that one. The third
    # certificate also starts on 1 March, and not on 1 December, when its predecessor was issued.
    start = now
    key = new_key()
    if present:
        present_start = present.certificate.not_valid_before_utc + SKEW  # `Ca.issue` subtracts `SKEW` from a start.
        start = min(now, present_start)
        if now - present.time > timedelta(days=1):
            start = max(start, present.time)
    certificate = ca.issue(key.public_key(), names, start, now - start + LIFETIME)
    return Issued(parse(certificate)[0], parse(ca.certificate)[0], key_pem(key))


def is_temporary(certificate: x509.Certificate) -> bool:
    """Tell whether this is a temporary CA, or a certificate from one."""
    return certificate.issuer.rfc4514_string().startswith(f"CN={_TEMPORARY_CA} ")


def is_managed(certificate: x509.Certificate) -> bool:
    """Tell whether a node has made this certificate or CA, so that it may replace it."""
    return is_temporary(certificate) or certificate.issuer.rfc4514_string().startswith(f"CN={_CLUSTER_CA} ")


def fingerprint(pem: str) -> str:
    """Return the fingerprint of the first certificate."""
    return "sha256:" + parse(pem)[0].fingerprint(hashes.SHA256()).hex()


def parse(pem: str) -> list[x509.Certificate]:
    return x509.load_pem_x509_certificates(pem.encode())


def as_pem(certificates: Iterable[x509.Certificate]) -> str:
    return "".join(each.public_bytes(serialization.Encoding.PEM).decode() for each in certificates)
