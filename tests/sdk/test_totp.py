"""One-time codes follow RFC 6238."""

import struct

import pytest

from conclave.sdk.errors import InvalidRequest
from conclave.sdk.totp import QR_PIXELS_MAX, CodeKey, qr_png

SEED = b"1234567890" * 7
KEY = CodeKey(SEED[:20])


@pytest.mark.parametrize(
    ("algorithm", "length", "seconds", "code"),
    [
        ("SHA1", 20, 59, "94287082"),
        ("SHA256", 32, 59, "46119246"),
        ("SHA512", 64, 59, "90693936"),
        ("SHA1", 20, 1111111109, "07081804"),
    ],
)
def test_codes_are_those_of_appendix_b(algorithm: str, length: int, seconds: int, code: str) -> None:
    key = CodeKey(SEED[:length], algorithm, 8)

    assert key.code(key.step_at(seconds * 10**9)) == code


@pytest.mark.parametrize(("skew", "steps"), [(0, [None, None, 10, None, None]), (1, [None, 9, 10, 11, None])])
def test_a_code_matches_within_the_skew(skew: int, steps: list[int | None]) -> None:
    assert [KEY.matching_step(KEY.code(step), 300 * 10**9, skew) for step in range(8, 13)] == steps


@pytest.mark.parametrize("code", ["", "é", "\ud800", "1" * 1000])
def test_odd_text_matches_nothing(code: str) -> None:
    assert KEY.matching_step(code, 0, 1) is None


def test_the_url_escapes_its_label() -> None:
    assert CodeKey(b"abc").url("A & B", "bob@example.com") == (
        "otpauth://totp/A%20%26%20B:bob@example.com?algorithm=SHA1&digits=6&issuer=A%20%26%20B&period=30&secret=MFRGG"
    )


@pytest.mark.parametrize("pixels", [50, 200, 333])
def test_a_qr_code_has_the_requested_size(pixels: int) -> None:
    png = qr_png(KEY.url("Corp", "bob"), pixels)

    assert png.startswith(b"\x89PNG")
    assert struct.unpack(">II", png[16:24]) == (pixels, pixels)


@pytest.mark.parametrize(("length", "pixels"), [(10, 5), (10, QR_PIXELS_MAX + 1), (5000, 200)])
def test_an_impossible_qr_code_is_rejected(length: int, pixels: int) -> None:
    with pytest.raises(InvalidRequest):
        qr_png("x" * length, pixels)
