"""Addresses that are found when a server starts."""

from ipaddress import ip_interface

import pytest

from conclave.config.address_templates import TemplateError, resolve
from conclave.config.interfaces import InterfaceAddress, interface_addresses, own_address

MACHINE = [
    InterfaceAddress("lo", ip_interface("127.0.0.1/8"), frozenset({"up", "loopback"})),
    InterfaceAddress("eth0", ip_interface("fd00::5/64"), is_default=True),
    InterfaceAddress("eth1", ip_interface("172.17.0.1/16")),
    InterfaceAddress("eth0", ip_interface("10.1.2.3/24"), is_default=True),
    InterfaceAddress("eth0", ip_interface("fe80::1/64"), is_default=True),
    InterfaceAddress("eth2", ip_interface("8.8.4.4/24")),
    InterfaceAddress("eth3", ip_interface("10.9.9.9/8"), frozenset()),
]


@pytest.mark.parametrize(
    ("template", "found"),
    [
        ("10.0.0.1:8200", "10.0.0.1:8200"),
        ("{{ GetPrivateIP }}:8200", "10.1.2.3:8200"),
        ("https://{{GetPublicIP}}:8200", "https://8.8.4.4:8200"),
        ('{{ GetInterfaceIP "eth1" }}:8200', "172.17.0.1:8200"),
        ('{{ GetInterfaceIP "lo" }}:8200', "127.0.0.1:8200"),
        ('{{- GetPrivateInterfaces | include "type" "IPv6" | attr "address" -}}:8200', "[fd00::5]:8200"),
        ('[{{ GetAllInterfaces | include "network" "fd00::/8" | attr "address" }}]:8200', "[fd00::5]:8200"),
        ('{{ GetPrivateInterfaces | exclude "name" "eth0" | attr "address" }}', "172.17.0.1"),
        (
            '{{ GetAllInterfaces | include "network" "10.0.0.0/8|8.0.0.0/8" | sort "-address" | attr "address" }}',
            "10.9.9.9",
        ),
        ('{{ GetAllInterfaces | exclude "flags" "up" | attr "name" }}', "eth3"),
        (
            '{{ GetAllInterfaces | include "rfc" "1918" | sort "default,address" | offset 1 | limit 1 | join "name" "," }}',
            "eth3",
        ),
        ('{{ GetDefaultInterfaces | sort "type" | unique "name" | attr "network" }}', "10.1.2.0"),
        ('{{ attr "address" (GetAllInterfaces | include "flags" "loopback") }}', "127.0.0.1"),
        ("{{ GetInterfaceIP `eth1` }}", "172.17.0.1"),
        ("{{ GetInterfaceIP eth1 }}", "172.17.0.1"),
        (r'{{ GetAllInterfaces | include "address" "^8\.8" | limit "1" | attr "name" }}', "eth2"),
    ],
)
def test_a_template_finds_an_address_of_the_machine(template: str, found: str) -> None:
    assert resolve(template, lambda: MACHINE) == found


@pytest.mark.parametrize(
    ("template", "problem"),
    [
        ('{{ GetInterfaceIP "wlan0" }}:8200', "matches no address of this machine"),
        ("{{ GetPrivateIPs }}", "matches several addresses (10.1.2.3 fd00::5 172.17.0.1) instead of one"),
        ("{{ GetAllInterfaces }}", 'is a list; end it with | attr "address"'),
        ("{{ GetPrivateIp }}", "'GetPrivateIp' is not one of GetAllInterfaces, "),
        ("{{ GetInterfaceIP }}", "wrong number of args for GetInterfaceIP: want 1 got 0"),
        ('{{ GetAllInterfaces | attr "colour" }}', "'colour' is not one of address, "),
        ('{{ GetAllInterfaces | include "rfc" "1" | attr "name" }}', "RFC '1' is not one of 1918"),
        ('{{ GetAllInterfaces | include "name" "(" | attr "name" }}', "unterminated subpattern"),
        ('{{ GetInterfaceIP "eth0 }}', "a quotation mark is not closed"),
        ("{{ }}", "matches no address"),
        ("{{ (GetPrivateIP |) }}", "the name of a function is missing"),
        ("{{ (GetPrivateIP }}", "unclosed left paren"),
        ("{{ GetPrivateIP ) }}", "unexpected right paren"),
        ("{{ " + "(" * 40 + " }}", "too many parentheses"),
    ],
)
def test_a_template_that_finds_no_single_address_is_rejected_with_the_reason(template: str, problem: str) -> None:
    with pytest.raises(TemplateError) as rejection:
        resolve(template, lambda: MACHINE)

    assert problem in str(rejection.value)


def test_other_machines_reach_this_one_by_the_default_route() -> None:
    assert own_address(MACHINE) == "10.1.2.3"


def test_a_loopback_address_is_none_that_others_can_use() -> None:
    assert own_address([each for each in MACHINE if each.name == "lo"]) == ""


def test_the_kernel_tells_the_addresses_of_this_machine() -> None:
    assert "127.0.0.1" in [str(each.address.ip) for each in interface_addresses()]
