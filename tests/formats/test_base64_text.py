"""What is taken for base64, and where it goes wrong."""

import base64

import pytest

from conclave.formats import base64_text
from conclave.formats.base64_text import PIECE_BYTES


@pytest.mark.parametrize("text", ["aGVs\nbG8=\n", "aGVsbG8=\r\n", "\naGVsbG8\n=", "aGVs\r\nbG8="])
def test_line_ends_in_base64_do_not_count(text: str) -> None:
    assert base64_text.decode(text) == b"hello"


@pytest.mark.parametrize(
    ("text", "position"), [(" aGVsbG8=", 0), ("aGVsbG8= ", 8), ("aGVsbG8", 4), ("aGVs\n!G8=", 5), ("a\n", 0)]
)
def test_anything_else_in_base64_is_rejected_with_its_place(text: str, position: int) -> None:
    with pytest.raises(ValueError, match=f"illegal base64 data at input byte {position}$"):
        base64_text.decode(text)


@pytest.mark.parametrize("length", [PIECE_BYTES, (PIECE_BYTES) + 1, 2 * PIECE_BYTES + 2])
def test_long_base64_is_the_same_in_pieces(length: int) -> None:
    data = bytes(range(256)) * (length // 256) + b"x" * (length % 256)

    text = base64_text.encode(data)

    assert text == base64.b64encode(data).decode()
    assert base64_text.decode(text) == data


def test_padding_in_the_midst_of_long_base64_is_rejected() -> None:
    first = base64.b64encode(bytes((PIECE_BYTES) - 1)).decode()
    assert first.endswith("=")

    with pytest.raises(ValueError, match="illegal base64 data"):
        base64_text.decode(first + first)


@pytest.mark.parametrize("text", ["-_8", "-_8=", "+/8", "-/8"])
def test_url_safe_base64_needs_no_padding_and_may_have_the_standard_alphabet(text):
    assert base64_text.decode_url(text) == base64_text.decode_url(text, is_strict=True) == b"\xfb\xff"


def test_strict_url_safe_base64_rejects_other_characters():
    assert base64_text.decode_url("-_....8") == b"\xfb\xff"
    with pytest.raises(ValueError, match="base64"):
        base64_text.decode_url("-_....8", is_strict=True)
