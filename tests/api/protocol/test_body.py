"""Where a body ends, in whatever pieces it comes."""

import pytest
from hypothesis import given
from hypothesis.strategies import binary, integers, lists

from conclave.api.protocol.body import LINE_BYTES_MAX, OVERHEAD_BYTES_MAX, TRAILER_BYTES_MAX, Body, Malformed
from conclave.api.protocol.head import CHUNKED

BEHIND = b"GET / HTTP/1.1\r\n\r\n"


def read(length: int, data: bytes, step: int) -> tuple[bytes, bytes]:
    """Feed bytes piece by piece until the body is complete; return it, and what is behind it."""
    body, taken, position = Body(length), b"", 0
    while not body.is_complete:
        assert position < len(data), "the body has no end"
        taken += body.take(data[position : position + step])
        position += step
    return taken, body.rest + data[position:]


@given(chunks=lists(binary(min_size=1, max_size=20), max_size=5), step=integers(1, 40))
def test_a_chunked_body_is_the_same_however_it_is_cut(chunks: list[bytes], step: int) -> None:
    framed = b"".join(b"%x;a=b\r\n%b\r\n" % (len(chunk), chunk) for chunk in chunks) + b"0\r\nX: y\r\n\r\n"

    assert read(CHUNKED, framed + BEHIND, step) == (b"".join(chunks), BEHIND)


@given(content=binary(min_size=1, max_size=40), step=integers(1, 50))
def test_a_body_of_known_length_ends_there(content: bytes, step: int) -> None:
    assert read(len(content), content + BEHIND, step) == (content, BEHIND)


def test_a_body_without_length_is_complete_from_the_start() -> None:
    assert Body(0).is_complete


@pytest.mark.parametrize(
    "framed",
    [
        b"0x3\r\n",
        b"+3\r\n",
        b"-3\r\n",
        b"\r\n",
        b"3\n",
        b"ZZ",
        b"f" * 16,
        b"2\r\nabc\r\n",
        b"3\r\nabc\n0\r\n\r\n",
        b"0\r\nno colon\r\n\r\n",
        b"0\r\nX: y\n\n",
        b"1;" + b"a" * LINE_BYTES_MAX,
        b"0\r\nX: " + b"a" * TRAILER_BYTES_MAX,
        b"1\r\nx\r\n" * OVERHEAD_BYTES_MAX,
    ],
)
@pytest.mark.parametrize("step", [3, 1_000_000])
def test_what_is_no_chunk_is_rejected_at_once(framed: bytes, step: int) -> None:
    with pytest.raises(Malformed):
        read(CHUNKED, framed + b" ", step)
