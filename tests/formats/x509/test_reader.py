"""The reader of certificates and requests repairs their form, and nothing that a signature protects."""

from contextlib import suppress

import pytest
from cryptography.hazmat.primitives import hashes
from hypothesis import given, settings
from hypothesis import strategies as st

from conclave.formats.x509.reader import Certificate, Request
from tests.support.loose_der import AUTHORITIES, AUTHORITY, DNS, FALSE, KEY, LATIN, certificate, ext, request, seq, tlv

LOOSE_REQUEST = request(LATIN, [ext(17, seq(DNS), FALSE), ext(15, b"\x03\x02\x00\x81"), ext(19, seq(FALSE))])
LOOSE_ROOT = certificate(LATIN, AUTHORITIES["host bits"]["extensions"], start=b"2001010000Z")


def test_signatures_cover_the_original_bytes() -> None:
    forged_request, forged_root = (each.replace(b"www.", b"xxx.") for each in (LOOSE_REQUEST, LOOSE_ROOT))

    assert Request(LOOSE_REQUEST).is_signed_by(KEY.public_key())
    assert Certificate(LOOSE_ROOT).is_issued_by(Certificate(LOOSE_ROOT))
    assert not Request(forged_request).is_signed_by(KEY.public_key())
    assert not Certificate(forged_root).is_issued_by(Certificate(forged_root))


def test_sha1_links_no_certificates() -> None:
    root = Certificate(certificate(LATIN, digest=hashes.SHA1()))

    assert not root.is_issued_by(root)


@pytest.mark.parametrize(
    ("der", "message"),
    [
        (LOOSE_ROOT + b"\0", "data after the end"),
        (LOOSE_ROOT[:-1], "Insufficient data"),
        (b"\x30\x83\x00" + LOOSE_ROOT[2:], "not minimal"),
        (certificate(extensions=[AUTHORITY, AUTHORITY]), "appears twice"),
        (certificate(extensions=[ext(19, seq(), b"\x01\x01\x01")]), "extension is malformed"),
        (certificate(extensions=[AUTHORITY, ext(30, b"\x05\x00")]), "name constraints is malformed"),
        (certificate(extensions=[ext(37, b"\x05\x00")]), "extended key usage is malformed"),
        (certificate(LATIN, [ext(99, bytes(20_000))]), "more than 16 KiB"),
        (certificate(LATIN, [ext(number, b"") for number in range(100, 200)]), "more than 64 extensions"),
        (certificate(seq(tlv(0x31) * 600)), "more than 32 members"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_corruption_is_not_repaired(der: bytes, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        Certificate(der)


@pytest.mark.filterwarnings("ignore")  # The library warns of odd serial numbers and names.
@settings(max_examples=300)
@given(at=st.integers(0, len(LOOSE_ROOT)), byte=st.binary(min_size=1, max_size=1))
def test_any_changed_byte_is_read_or_raises_a_value_error(at: int, byte: bytes) -> None:
    for kind, der in ((Certificate, LOOSE_ROOT), (Request, LOOSE_REQUEST)):
        with suppress(ValueError):
            kind(der[:at] + byte + der[at + 1 :])
