"""Finds the certificate that `pkiCert` rendered earlier, so that a restart does not issue a new one."""

import re
import ssl
from contextlib import suppress
from pathlib import Path
from typing import Final

from conclave import pem
from conclave.agent.upstream import Document
from conclave.text import read_file

_CERTIFICATE: Final = re.compile(r"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----")


def rendered_certificate(path: str) -> tuple[Document, float] | None:
    """Return a file's certificate with the fields of pki/issue, and the start of its validity.

    The result is None unless the file has exactly one certificate that is not an authority.
    """
    try:
        content = read_file(Path(path))
        texts = _CERTIFICATE.findall(pem.certificates(content, path))
        chain = [text for text in texts if _is_authority(text)]
        (leaf,) = set(texts) - set(chain)
        starts_at, ends_at = _validity(leaf)
    except (ValueError, ssl.SSLError):
        return None
    data = {"certificate": leaf, "issuing_ca": chain[0] if chain else "", "ca_chain": chain, "expiration": ends_at}
    with suppress(ValueError):
        data["private_key"] = pem.private_key(content, path)
    return data, starts_at


def _is_authority(text: str) -> bool:
    store = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    store.load_verify_locations(cadata=text)
    return store.cert_store_stats()["x509_ca"] > 0


def _validity(text: str) -> tuple[float, float]:
    from cryptography import x509  # noqa: PLC0415  (memory)

    certificate = x509.load_pem_x509_certificate(text.encode())
    return certificate.not_valid_before_utc.timestamp(), certificate.not_valid_after_utc.timestamp()
