"""Reads and writes the two files of a listener with `tls_managed`, whose certificate the node obtains and renews itself.

The file at `path` has the certificate, the CA that issued it, and the private key. They share one file, so that no crash can
leave a certificate with the wrong key. `CA_FILE` lies beside it.
"""

import contextlib
import os
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization

from conclave.formats import pem
from conclave.formats.files import replacing
from conclave.system.lifecycle.tls.issuing import Issued, as_pem, is_managed, parse

CA_FILE: Final = "ca.pem"
"""Beside the certificate: the CAs that clients on this machine should trust."""
NOT_OURS: Final = "tls_managed does not replace your own certificate in {path}; put tls_cert_file into a new directory"


def read(path: Path) -> tuple[Issued | None, list[x509.Certificate]]:
    """Return the certificate and the trusted CAs, except for missing or damaged ones.

    Raises:
        OSError: a file cannot be read.
        ValueError: a file has a certificate that no node has made. It is the operator's own, and must not be replaced.
    """
    chain = _certificates(path)
    trusted = _certificates(path.with_name(CA_FILE))
    if not chain:
        return None, trusted
    certificate, *bundled_cas = chain
    for ca in (*bundled_cas, *trusted):
        # An error means that another CA has issued the certificate, or that the key is missing or damaged.
        with contextlib.suppress(ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm):
            certificate.verify_directly_issued_by(ca)
            key = pem.private_key(path.read_bytes(), str(path))
            private_key = serialization.load_pem_private_key(key.encode(), password=None)
            if private_key.public_key() == certificate.public_key():
                return Issued(certificate, ca, key), trusted
    return None, trusted


def _certificates(path: Path) -> list[x509.Certificate]:
    try:
        found = parse(pem.certificates(path.read_bytes(), str(path)))
        is_ours = all(map(is_managed, found))
    except FileNotFoundError, ValueError, x509.InvalidVersion:
        return []
    if not is_ours:
        raise ValueError(NOT_OURS.format(path=path))
    return found


def write_certificate(path: Path, issued: Issued) -> None:
    with replacing(path) as file:
        file.write((as_pem([issued.certificate, issued.ca]) + issued.key).encode())


def write_trusted(path: Path, trusted: list[x509.Certificate]) -> None:
    """Write the file of CAs beside the certificate's `path`."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with replacing(path.with_name(CA_FILE)) as file:
        os.fchmod(file.fileno(), 0o644)
        file.write(as_pem(trusted).encode())
