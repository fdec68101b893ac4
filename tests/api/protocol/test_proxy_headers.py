"""Whom X-Forwarded-For is believed of, and which address of it counts."""

import pytest

from conclave.api.protocol.proxy_headers import ForwardedFor, Networks
from conclave.sdk.errors import InvalidRequest

PROXY, STRANGER = ("10.0.0.1", 40_000), ("192.0.2.1", 40_000)
PROXIES = Networks(["10.0.0.0/8", "::1"])
LENIENT = ForwardedFor(PROXIES, rejects_not_present=False, rejects_not_authorized=False)


@pytest.mark.parametrize(
    ("values", "hop_skips", "client"),
    [
        ([b"1.2.3.4"], 0, "1.2.3.4"),
        ([b"1.2.3.4, 2.3.4.5, 3.4.5.6 ,4.5.6.7"], 1, "3.4.5.6"),
        ([b"1.2.3.4", b"2.3.4.5, 3.4.5.6"], 0, "3.4.5.6"),
        ([b"[2001:DB8::1]:443"], 0, "2001:db8::1"),
        ([b"1.2.3.4:5678"], 0, "1.2.3.4"),
        ([b"::ffff:1.2.3.4"], 0, "1.2.3.4"),
    ],
)
def test_an_authorized_proxy_names_the_client(values: list[bytes], hop_skips: int, client: str) -> None:
    assert ForwardedFor(PROXIES, hop_skips).client_of(PROXY, values) == (client, PROXY[1])


def test_a_stranger_is_rejected_or_counts_as_itself() -> None:
    with pytest.raises(InvalidRequest, match="not authorized for x-forwarded-for"):
        ForwardedFor(PROXIES).client_of(STRANGER, [b"1.2.3.4"])

    assert LENIENT.client_of(STRANGER, [b"1.2.3.4"]) == STRANGER


@pytest.mark.parametrize("values", [[], [b""], [b" ", b""]])
def test_a_request_without_the_header_is_rejected_or_comes_from_its_connection(values: list[bytes]) -> None:
    with pytest.raises(InvalidRequest, match="missing x-forwarded-for header"):
        ForwardedFor(PROXIES).client_of(PROXY, values)

    assert LENIENT.client_of(PROXY, values) == PROXY


@pytest.mark.parametrize(("value", "hop_skips"), [(b"1.2.3.4", 1), (b"unknown", 0), (b"1.2.3.4,", 0), (b"\xff", 0)])
def test_a_header_that_names_nobody_is_rejected_whatever_is_configured(value: bytes, hop_skips: int) -> None:
    rules = ForwardedFor(PROXIES, hop_skips, rejects_not_present=False, rejects_not_authorized=False)

    with pytest.raises(InvalidRequest, match="malformed x-forwarded-for"):
        rules.client_of(PROXY, [value])
