"""Finds the certificate that the template function `pkiCert` rendered earlier, so that a restart does not issue a new one.

A template can put the certificate, its key and its authorities (CAs) into its destination file in any layout. It can also put
the key and the authorities into *side files*, with `writeToFile` (`rendering.py`). This module reads the PEM blocks back from
these files, and rebuilds the response of pki/issue.
"""

import datetime as dt
import re
import ssl
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from conclave.agent.upstream import Document
from conclave.formats import pem
from conclave.formats.text import read_file

_CERTIFICATE: Final = re.compile(r"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----")
_VALIDITY: Final = re.compile(rb"\x30[\x1e\x20\x22]" + rb"(?:\x17\x0d|\x18\x0f)(\d{12,14})Z" * 2)
"""A DER sequence of two times, with years of two or four digits (RFC 5280, section 4.1.2.5)."""


def rendered_certificate(path: str, side_paths: Sequence[str] = ()) -> tuple[Document, float] | None:
    """Return a file's certificate with the fields of pki/issue, and the start of its validity in seconds since 1970.

    The result is None unless `path` has exactly one certificate that is not an authority. An agent may have stopped between
    writing two files. So all files must exist, and the authorities in each must be the start of the longest chain. A key
    that belongs to another certificate is left out of the result.
    """
    try:
        contents = [read_file(Path(each)) for each in (path, *side_paths)]
        found = [_certificates(each) for each in contents]
        chains = [[text for text in each if _is_authority(text)] for each in found]
        chain = max(chains, key=len)
        in_destination = found[0]
        (leaf,) = set(in_destination) - set(chain)  # This raises ValueError unless exactly one remains.
        starts_at, expires_at = _validity(leaf)
    except ValueError, ssl.SSLError:
        return None
    if any(each != chain[: len(each)] for each in chains):
        return None
    data = {"certificate": leaf, "issuing_ca": chain[0] if chain else "", "ca_chain": chain, "expiration": expires_at}
    for content in contents:
        with suppress(ValueError, OSError):
            data["private_key"] = _key_of(leaf, content)
    return data, starts_at


def _certificates(content: bytes) -> list[str]:
    """Return the distinct certificates of a file, in order."""
    with suppress(ValueError):
        return list(dict.fromkeys(_CERTIFICATE.findall(pem.certificates(content, "a rendered file"))))
    return []


def _key_of(certificate: str, content: bytes) -> str:
    """Return the key in a file. Raises `ValueError` if there is none, and `SSLError` if it is another certificate's."""
    key = pem.private_key(content, "a rendered file")
    with pem.as_file(f"{certificate}\n{key}") as both:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_cert_chain(both)
    return key


def _is_authority(text: str) -> bool:
    store = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    store.load_verify_locations(cadata=text)
    return store.cert_store_stats()["x509_ca"] > 0


def _validity(text: str) -> tuple[float, float]:
    """Return the start and the end of a certificate's validity, in seconds since 1970.

    An X.509 library would take 9 MB for this. A search in the DER bytes suffices, because OpenSSL has already accepted the
    certificate in `_is_authority`.
    """
    found = _VALIDITY.search(ssl.PEM_cert_to_DER_cert(text))
    if found is None:
        raise ValueError("the certificate has no validity")
    return _seconds(found[1].decode()), _seconds(found[2].decode())


def _seconds(digits: str) -> float:
    if len(digits) == 12:  # YYMMDDhhmmss: its year is between 1950 and 2049.
        digits = ("19" if digits >= "50" else "20") + digits
    return dt.datetime.fromisoformat(f"{digits[:8]}T{digits[8:]}Z").timestamp()
