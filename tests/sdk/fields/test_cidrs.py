"""Address ranges: how they are shown, which address lies in which, and that long lists cost little."""

import ipaddress

import pytest
from hypothesis import given
from hypothesis.strategies import integers, lists, tuples

from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.cidrs import CIDRS_MAX, are_within, check_cidrs, contains

NETWORKS = lists(tuples(integers(0, 255), integers(27, 32)).map(lambda pair: f"10.0.{pair[0]}.7/{pair[1]}"), max_size=6)


@pytest.mark.parametrize(
    ("written", "of_a_token", "of_a_secret_id"),
    [
        ("127.0.0.1/32", "127.0.0.1", "127.0.0.1/32"),
        ("127.0.0.1", "127.0.0.1", "127.0.0.1"),
        ("192.168.215.230/24", "192.168.215.230/24", "192.168.215.230/24"),
        ("::1/128", "::1", "::1/128"),
        (" fe80::/10 ", "fe80::/10", "fe80::/10"),
        ("::ffff:1.2.3.0/120", "1.2.3.0/24", "::ffff:1.2.3.0/120"),
    ],
)
def test_ranges_come_back_as_they_were_written(written: str, of_a_token: str, of_a_secret_id: str) -> None:
    assert check_cidrs([written]) == [of_a_token]
    assert check_cidrs([written], keeps_length=True) == [of_a_secret_id]


@pytest.mark.parametrize("text", ["localhost", "", "1.2.3", "1.2.3.4/33", "1.2.3.4:80", "010.1.1.1"])
def test_what_is_no_address_is_rejected(text: str) -> None:
    with pytest.raises(InvalidRequest, match="Unable to convert to a CIDR address"):
        check_cidrs([text])


def test_a_list_that_is_too_long_is_rejected_before_it_is_read() -> None:
    with pytest.raises(InvalidRequest, match=f"at most {CIDRS_MAX} address ranges"):
        check_cidrs(["no address"] * (CIDRS_MAX + 1))


@pytest.mark.parametrize(
    ("cidr", "address", "lies_in_it"),
    [
        ("10.1.2.3/8", "10.200.0.1", True),
        ("10.1.2.3/8", "11.0.0.0", False),
        ("127.0.0.1", "::ffff:127.0.0.1", True),
        ("::ffff:127.0.0.1", "127.0.0.1", True),
        ("::/0", "127.0.0.1", False),
        ("0.0.0.0/0", "::1", False),
        ("0.0.0.0/0", "@", False),
    ],
)
def test_an_address_is_looked_for_by_its_own_version(cidr: str, address: str, lies_in_it: bool) -> None:
    assert contains([cidr], address) is lies_in_it


@given(NETWORKS, integers(0, 255), integers(0, 255))
def test_an_address_lies_in_a_list_if_it_lies_in_one_of_its_ranges(cidrs: list[str], third: int, fourth: int) -> None:
    ip = ipaddress.ip_address(f"10.0.{third}.{fourth}")
    expected = not cidrs or any(ip in ipaddress.ip_network(cidr, strict=False) for cidr in cidrs)

    assert contains(cidrs, str(ip)) is expected


@given(NETWORKS, NETWORKS)
def test_ranges_lie_within_others_if_all_their_addresses_do(inner: list[str], outer: list[str]) -> None:
    addresses = [str(address) for cidr in inner for address in ipaddress.ip_network(cidr, strict=False)]

    assert are_within(inner, outer) is all(contains(outer, address) for address in addresses)
