"""Headers as HAProxy, AWS and others send them."""

import contextlib
import struct

import pytest
from hypothesis import given
from hypothesis.strategies import binary, integers

from conclave.api.protocol.proxy_protocol import BadProxyHeader, ProxyHeader, read_header

SIGNATURE = b"\r\n\r\n\x00\r\nQUIT\n"
ADDRESSES = bytes([192, 0, 2, 7, 10, 0, 0, 1]) + struct.pack("!HH", 56324, 443)
IPV6 = bytes.fromhex("20010db8000000000000000000000007") * 2 + struct.pack("!HH", 56324, 443)
TLV = b"\x04\x00\x05abcde"


@pytest.mark.parametrize(
    ("header", "client"),
    [
        (b"PROXY TCP4 192.0.2.7 10.0.0.1 56324 443\r\n", ("192.0.2.7", 56324)),
        (b"PROXY TCP6 2001:DB8::7 ::1 56324 443\r\n", ("2001:db8::7", 56324)),
        (b"PROXY UNKNOWN\r\n", None),
        (b"PROXY UNKNOWN ffff::1 ffff::2 1 2\r\n", None),
        (SIGNATURE + b"\x21\x11" + struct.pack("!H", 12) + ADDRESSES, ("192.0.2.7", 56324)),
        (SIGNATURE + b"\x21\x11" + struct.pack("!H", 12 + len(TLV)) + ADDRESSES + TLV, ("192.0.2.7", 56324)),
        (SIGNATURE + b"\x21\x21" + struct.pack("!H", 36) + IPV6, ("2001:db8::7", 56324)),
        (SIGNATURE + b"\x20\x00\x00\x00", None),
    ],
)
def test_a_header_names_the_client_and_ends_where_the_rest_begins(
    header: bytes, client: tuple[str, int] | None
) -> None:
    assert read_header(header + b"GET /v1/sys/health") == ProxyHeader(len(header), client)
    assert [read_header(header[:end]) for end in range(1, len(header))] == [None] * (len(header) - 1)


@pytest.mark.parametrize("begin", [b"GET / HTTP/1.1\r\n", b"POST /", b"\x16\x03\x01", b"PROPFIND /"])
def test_a_connection_without_a_header_has_one_of_no_length(begin: bytes) -> None:
    assert read_header(begin) == ProxyHeader(0, None)


@pytest.mark.parametrize(
    "header",
    [
        b"PROXY TCP4 here there 1 2\r\n",
        b"PROXY TCP4 ::1 ::1 1 2\r\n",
        b"PROXY TCP4 192.0.2.7 10.0.0.1 70000 443\r\n",
        b"PROXY TCP4 192.0.2.7\r\n",
        b"PROXY " + b"x" * 120,
        SIGNATURE + b"\x31\x11\x00\x0c" + ADDRESSES,
        SIGNATURE + b"\x21\x11\x00\x04" + ADDRESSES,
        SIGNATURE + b"\x21\x11\xff\xff",
    ],
)
def test_a_malformed_header_is_rejected(header: bytes) -> None:
    with pytest.raises(BadProxyHeader):
        read_header(header)


@given(binary(max_size=80), integers(0, 2))
def test_any_bytes_are_a_header_or_rejected(rest: bytes, kind: int) -> None:
    with contextlib.suppress(BadProxyHeader):
        read_header((b"x", b"PROXY ", SIGNATURE)[kind] + rest)
